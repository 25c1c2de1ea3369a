//! `tiebeam watch`: shows the cluster as one of its members sees it, and follows its changes.

mod event;
mod page;

use std::io::{IsTerminal, Write};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tiebeam_node::{CallError, Process, Signal, Term};
use tokio::time::{Instant, interval};

use crate::arguments::{MemberArguments, WatchArguments, seconds};
use crate::commands::leader;
use crate::commands::node::ended;
use crate::failure::Failure;
use crate::member::{self, Member, PROCESS};
use crate::visitor::{self, Visitor};

use event::Event;
use page::Page;

/// Polling interval of the live view. Events only add lines, so an event storm causes no extra
/// requests.
const REFRESH: Duration = Duration::from_millis(500);

pub(crate) async fn run(arguments: WatchArguments) -> Result<(), Failure> {
    let ended = ended()?;
    let MemberArguments {
        node,
        cookie,
        network,
        timeout,
    } = arguments.member;
    let visitor = Visitor::to(&node, &cookie, &network, timeout).await?;
    let process = visitor.node().spawn_anonymous()?;
    let watch = Watch {
        node,
        timeout: seconds(timeout),
        begin: Instant::now(),
        left: arguments.count,
        json: arguments.json,
        led: (None, 0),
        process,
    };
    let result = tokio::select! {
        result = watch.run() => result,
        _ = ended => Ok(()),
    };
    // Stopping the client node also removes the subscription.
    visitor.leave().await;
    result
}

/// Prints a newline on drop. In a small terminal the cursor is on a line of the live view, where
/// the shell prompt would otherwise appear.
struct EndOfPage;

impl Drop for EndOfPage {
    fn drop(&mut self) {
        // If the terminal is gone, so is the prompt.
        let _ = std::io::stdout().write_all(b"\n");
    }
}

/// One line of `--json` output.
#[derive(Serialize)]
struct Line<'a> {
    /// Time since the watch started.
    seconds: f64,
    #[serde(flatten)]
    event: &'a Event,
}

struct Watch {
    node: String,
    timeout: Duration,
    begin: Instant,
    /// Number of events left to show, or `None` for no limit.
    left: Option<u64>,
    /// Whether to print JSON.
    json: bool,
    /// The last leader shown, if any, and the latest term.
    led: (Option<String>, u64),
    /// The process that subscribes to the events.
    process: Process,
}

impl Watch {
    async fn run(mut self) -> Result<(), Failure> {
        let subscribe = |what| Term::tuple([Term::atom(what), Term::from(self.process.pid())]);
        match self.ask(subscribe("subscribe")).await? {
            Term::Atom(ok) if ok == "ok" => {}
            refusal => {
                return Err(Failure::new(format!(
                    "failed to subscribe to {}: {refusal}",
                    self.node
                )));
            }
        }
        // The monitor fires if the member's cluster process exits or the connection is lost.
        self.process.monitor((PROCESS, self.node.as_str()));
        // A BEAM node needs a separate subscription for leader events, which it rejects if there
        // are no voters.
        self.ask(subscribe("subscribe_leader")).await?;
        // Read the members and the leader after subscribing, so that no event is missed.
        let members = self.members().await?;
        if let Some((leader, term)) = self.leader().await? {
            self.led = (Some(leader), term);
        }
        match std::io::stdout().is_terminal() && !self.json {
            true => self.page(members).await,
            false => self.lines(members).await,
        }
    }

    async fn lines(mut self, members: Vec<Member>) -> Result<(), Failure> {
        for member in members {
            self.line(&Event::present(&member))?;
        }
        if let (Some(leader), term) = &self.led {
            self.line(&Event::leader(leader, *term))?;
        }
        while let Some(event) = self.event().await? {
            self.line(&Event::of(&event))?;
        }
        Ok(())
    }

    fn line(&self, event: &Event) -> Result<(), Failure> {
        let elapsed = self.begin.elapsed();
        if self.json {
            let seconds = elapsed.as_secs_f64();
            return visitor::print_json(&Line { seconds, event });
        }
        visitor::print(format_args!("{} {event}", stamp(elapsed)))
    }

    async fn page(mut self, members: Vec<Member>) -> Result<(), Failure> {
        let _end = EndOfPage;
        let mut page = Page::new(&self.node, members);
        let mut refresh = interval(REFRESH);
        loop {
            tokio::select! {
                event = self.event() => match event? {
                    Some(event) => page.event(self.begin.elapsed(), Event::of(&event).to_string()),
                    None => return Ok(()),
                },
                _ = refresh.tick() => self.refresh(&mut page).await?,
            }
            let mut stdout = std::io::stdout().lock();
            stdout
                .write_all(page.draw(self.begin.elapsed()).as_bytes())
                .and_then(|()| stdout.flush())?;
        }
    }

    async fn refresh(&self, page: &mut Page) -> Result<(), Failure> {
        let asked = Instant::now();
        let answers = async {
            let metrics = self.typed("metrics").await?;
            let health = self.typed("health").await?;
            let leader = self.leader().await?;
            Ok((self.members().await?, leader, health, metrics))
        };
        match answers.await {
            Ok((members, leader, health, metrics)) => {
                page.answers(asked, members, leader, health, metrics);
            }
            Err(Unanswered::Late) => page.unanswered(),
            Err(Unanswered::Failure(failure)) => return Err(failure),
        }
        Ok(())
    }

    /// Waits for the next event. Returns `None` once `--count` is reached.
    async fn event(&mut self) -> Result<Option<Term>, Failure> {
        if self.left == Some(0) {
            return Ok(None);
        }
        loop {
            match self.process.recv().await {
                Some(Signal::Message(Term::Tuple(mut message)))
                    if message.len() == 3 && message[0].is_atom("tiebeam") =>
                {
                    if let Some(event) = message.pop().filter(|event| self.is_news(event)) {
                        self.left = self.left.map(|left| left - 1);
                        return Ok(Some(event));
                    }
                }
                Some(Signal::Down { reason, .. }) => {
                    return Err(Failure::new(match reason {
                        reason if reason.is_atom("noconnection") => {
                            format!("lost the connection to {}", self.node)
                        }
                        reason => format!("the cluster process on {} exited: {reason}", self.node),
                    }));
                }
                Some(_) => {}
                None => return Err(Failure::new("the watch process was killed by another node")),
            }
        }
    }

    /// Filters out duplicate and stale leader events. A member may report the same leader once per
    /// subscription.
    fn is_news(&mut self, event: &Term) -> bool {
        let Some((leader, term)) = event::led(event) else {
            return true;
        };
        let led = (leader.map(str::to_owned), term);
        if term < self.led.1 || led == self.led {
            return false;
        }
        self.led = led;
        true
    }

    async fn members(&self) -> Result<Vec<Member>, Unanswered> {
        self.typed("members").await
    }

    /// Fetches the leader and its term, if known.
    async fn leader(&self) -> Result<Option<(String, u64)>, Unanswered> {
        let reply = self.ask(Term::atom("leader")).await?;
        Ok(leader::read(&reply).flatten())
    }

    async fn typed<T: DeserializeOwned>(&self, request: &'static str) -> Result<T, Unanswered> {
        let reply = self.ask(Term::atom(request)).await?;
        tiebeam_node::from_term(&reply).map_err(|error| {
            Unanswered::Failure(Failure::new(format!(
                "failed to decode the {request} reply from {}: {error}; use the CLI from that \
                 node's release",
                self.node
            )))
        })
    }

    async fn ask(&self, request: Term) -> Result<Term, Unanswered> {
        let to = (PROCESS, self.node.as_str());
        let reply = self.process.node().call_term(to, request, self.timeout);
        reply.await.map_err(|error| match error {
            CallError::Timeout(_) => Unanswered::Late,
            error => Unanswered::Failure(member::failure(&self.node, error)),
        })
    }
}

/// Why a request got no reply.
enum Unanswered {
    /// The request timed out. The member may recover.
    Late,
    Failure(Failure),
}

impl From<Unanswered> for Failure {
    fn from(unanswered: Unanswered) -> Self {
        match unanswered {
            Unanswered::Late => Self::new("the request timed out; try another member"),
            Unanswered::Failure(failure) => failure,
        }
    }
}

/// Formats the time since the watch began.
fn stamp(elapsed: Duration) -> String {
    format!("{:8.3}", elapsed.as_secs_f64())
}
