//! Supervisors, server restarts, worker pools and versioned messages on real nodes, with static
//! addresses instead of epmd.

mod failed_calls;
mod failures;
mod messages;
mod pools;
mod restarts;
mod servers;
mod supervision;
mod timers;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_node::{
    Answer, Config, Cookie, EpmdMode, Flow, GenServer, Node, Pid, Process, ReplyTo, Signal, Term,
};

/// Long enough for a loaded machine; a test that passes never waits for it.
const DEADLINE: Duration = Duration::from_secs(60);

async fn start_node(name: &str, others: &[&Node]) -> Node {
    let mut config = Config::new(format!("{name}@127.0.0.1"), Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .epmd(EpmdMode::None, 0);
    for other in others {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, other.port()));
        let name = other.name().as_str().to_owned();
        config.addresses.insert(name, address);
    }
    Node::start(config).await.unwrap()
}

/// Polls until `poll` returns a value. Panics after the deadline.
async fn eventually<T>(description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    tiebeam_node::testing::eventually(description, async || poll()).await
}

/// Waits until `name` is registered to a process other than `previous`.
async fn successor(node: &Node, name: &str, previous: &Pid) -> Pid {
    let other = || node.whereis(name).filter(|pid| pid != previous);
    eventually("a child is started again", other).await
}

/// Receives the next signal.
async fn next(process: &mut Process) -> Signal {
    match tokio::time::timeout(DEADLINE, process.recv()).await {
        Ok(Some(signal)) => signal,
        other => panic!("no signal: {other:?}"),
    }
}

fn term(text: &str) -> Term {
    Term::parse(text).unwrap()
}

/// Adds numbers.
#[derive(Default)]
struct Counter(i64);

#[derive(Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
enum Request {
    Add(i64),
    /// Replies with the server's pid.
    Who,
    /// Exits with reason `asked_to`.
    Fail,
    Panic,
}

impl GenServer for Counter {
    type Call = Request;
    type Cast = Request;
    type Reply = Term;

    async fn handle_call(
        &mut self,
        request: Request,
        _: &ReplyTo,
        process: &Process,
    ) -> Answer<Term> {
        match request {
            Request::Add(number) => {
                self.0 += number;
                Answer::Reply(Term::from(self.0))
            }
            Request::Who => Answer::Reply(Term::from(process.pid())),
            Request::Fail => Answer::Stop(Term::atom("asked_to")),
            Request::Panic => panic!("as the test asked"),
        }
    }

    async fn handle_cast(&mut self, request: Request, _: &Process) -> Flow {
        match request {
            Request::Add(number) => self.0 += number,
            Request::Fail => return Flow::Stop(Term::atom("asked_to")),
            Request::Who | Request::Panic => {}
        }
        Flow::Continue
    }
}
