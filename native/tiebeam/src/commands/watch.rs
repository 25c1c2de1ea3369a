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
use crate::client::{self, Client};
use crate::commands::leader;
use crate::failure::Failure;
use crate::member::{self, Member, PROCESS};

use event::Event;
use page::Page;

/// Polling interval of the live view. Events only add lines, so an event storm causes no extra
/// requests.
const REFRESH: Duration = Duration::from_millis(500);

pub(crate) async fn run(arguments: WatchArguments) -> Result<(), Failure> {
    let shutdown = tiebeam_node::shutdown_signal()?;
    let MemberArguments {
        node,
        cookie,
        network,
        timeout,
    } = arguments.member;
    let client = Client::to(&node, &cookie, &network, timeout).await?;
    let process = client.node().spawn_anonymous()?;
    let watch = Watch {
        node,
        timeout: seconds(timeout),
        begin: Instant::now(),
        remaining: arguments.count,
        json: arguments.json,
        last_leader: (None, 0),
        process,
    };
    let result = tokio::select! {
        result = watch.run() => result,
        _ = shutdown => Ok(()),
        () = client::reader_gone() => Ok(()),
    };
    // Stopping the client node also removes the subscription.
    client.leave().await;
    result
}

/// Prints a newline on drop. In a small terminal the cursor is on a line of the live view, where
/// the shell prompt would otherwise appear.
struct NewlineGuard;

impl Drop for NewlineGuard {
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
    remaining: Option<u64>,
    /// Whether to print JSON.
    json: bool,
    /// The last leader shown, if any, and the latest term.
    last_leader: (Option<String>, u64),
    /// The process that subscribes to the events.
    process: Process,
}

impl Watch {
    async fn run(mut self) -> Result<(), Failure> {
        let subscribe = |topic| Term::tuple([Term::atom(topic), Term::from(self.process.pid())]);
        match self.request(subscribe("subscribe")).await? {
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
        self.request(subscribe("subscribe_leader")).await?;
        // Read the members and the leader after subscribing, so that no event is missed.
        let members = self.members().await?;
        if let Some((leader, term)) = self.leader().await? {
            self.last_leader = (Some(leader), term);
        }
        match std::io::stdout().is_terminal() && !self.json {
            true => self.page(members).await,
            false => self.lines(members).await,
        }
    }

    async fn lines(mut self, members: Vec<Member>) -> Result<(), Failure> {
        for member in members {
            self.print_event(&Event::present(&member))?;
        }
        if let (Some(leader), term) = &self.last_leader {
            self.print_event(&Event::leader(leader, *term))?;
        }
        while let Some(event) = self.event().await? {
            self.print_event(&Event::from_term(&event))?;
        }
        Ok(())
    }

    fn print_event(&self, event: &Event) -> Result<(), Failure> {
        let elapsed = self.begin.elapsed();
        if self.json {
            let seconds = elapsed.as_secs_f64();
            return client::print_json(&Line { seconds, event });
        }
        client::print(format_args!("{} {event}", stamp(elapsed)))
    }

    async fn page(mut self, members: Vec<Member>) -> Result<(), Failure> {
        let _end = NewlineGuard;
        let mut page = Page::new(&self.node, members);
        let mut refresh = interval(REFRESH);
        loop {
            tokio::select! {
                event = self.event() => match event? {
                    Some(event) => {
                        page.event(self.begin.elapsed(), Event::from_term(&event).to_string())
                    }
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
        let requested_at = Instant::now();
        let replies = async {
            let metrics = self.typed("metrics").await?;
            let health = self.typed("health").await?;
            let leader = self.leader().await?;
            Ok((self.members().await?, leader, health, metrics))
        };
        match replies.await {
            Ok((members, leader, health, metrics)) => {
                page.update(requested_at, members, leader, health, metrics);
            }
            Err(RequestError::Timeout) => page.unanswered(),
            Err(RequestError::Failure(failure)) => return Err(failure),
        }
        Ok(())
    }

    /// Waits for the next event. Returns `None` once `--count` is reached.
    async fn event(&mut self) -> Result<Option<Term>, Failure> {
        if self.remaining == Some(0) {
            return Ok(None);
        }
        loop {
            match self.process.recv().await {
                Some(Signal::Message(Term::Tuple(mut message)))
                    if message.len() == 3 && message[0].is_atom("tiebeam") =>
                {
                    if let Some(event) = message.pop().filter(|event| self.is_new(event)) {
                        self.remaining = self.remaining.map(|remaining| remaining - 1);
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
    fn is_new(&mut self, event: &Term) -> bool {
        let Some((leader, term)) = event::parse_leader(event) else {
            return true;
        };
        let leadership = (leader.map(str::to_owned), term);
        if term < self.last_leader.1 || leadership == self.last_leader {
            return false;
        }
        self.last_leader = leadership;
        true
    }

    async fn members(&self) -> Result<Vec<Member>, RequestError> {
        self.typed("members").await
    }

    /// Fetches the leader and its term, if known.
    async fn leader(&self) -> Result<Option<(String, u64)>, RequestError> {
        let reply = self.request(Term::atom("leader")).await?;
        Ok(leader::read(&reply).flatten())
    }

    async fn typed<T: DeserializeOwned>(&self, request: &'static str) -> Result<T, RequestError> {
        let reply = self.request(Term::atom(request)).await?;
        tiebeam_node::from_term(&reply).map_err(|error| {
            RequestError::Failure(Failure::new(format!(
                "failed to decode the {request} reply from {}: {error}; use the CLI from that \
                 node's release",
                self.node
            )))
        })
    }

    async fn request(&self, request: Term) -> Result<Term, RequestError> {
        let to = (PROCESS, self.node.as_str());
        let reply = self.process.node().call_term(to, request, self.timeout);
        reply.await.map_err(|error| match error {
            CallError::Timeout(_) => RequestError::Timeout,
            error => RequestError::Failure(member::failure(&self.node, error)),
        })
    }
}

enum RequestError {
    /// The request timed out. The member may recover.
    Timeout,
    Failure(Failure),
}

impl From<RequestError> for Failure {
    fn from(unanswered: RequestError) -> Self {
        match unanswered {
            RequestError::Timeout => Self::new("the request timed out; try another member"),
            RequestError::Failure(failure) => failure,
        }
    }
}

/// Formats the time since the watch began.
fn stamp(elapsed: Duration) -> String {
    format!("{:8.3}", elapsed.as_secs_f64())
}
