//! A till guarded by a cluster-wide lock, and a ledger that rejects stale fencing tokens.

use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_node::Node;
use tiebeam_node::actor::{Answer, GenServer, Process, ReplyTo, ResultExt};
use tiebeam_node::application::shutdown_signal;
use tiebeam_node::leadership::{LeadershipError, Token};
use tiebeam_node::membership::ClusterConfig;
use tiebeam_node::setup::{Config, Cookie};
use tiebeam_node::term::Term;

const TIMEOUT: Duration = Duration::from_secs(5);

/// `{:write, token, text}`
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Write(u64, String),
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum WriteError {
    /// From the ledger: another process has acquired the lock since.
    Stale,
    /// From the till: another process holds the lock.
    Held,
}

/// Tracks the highest token seen, and rejects former lock holders however late their writes arrive.
#[derive(Default)]
struct Ledger {
    max_token: u64,
    lines: Vec<String>,
}

impl GenServer for Ledger {
    type Call = Request;
    type Cast = Term;
    type Reply = Result<usize, WriteError>;

    async fn handle_call(
        &mut self,
        Request::Write(token, text): Request,
        _: &ReplyTo,
        _: &Process,
    ) -> Answer<Self::Reply> {
        if token < self.max_token {
            return Answer::Reply(Err(WriteError::Stale));
        }
        self.max_token = token;
        self.lines.push(text);
        Answer::Reply(Ok(self.lines.len()))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let stop = shutdown_signal()?;
    let config = Config::new("bank@127.0.0.1", Cookie::new("example"));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;
    // One voter is enough for an example. Three tolerate one failure, and five tolerate two.
    let settings = ClusterConfig::lan().voters(["bank@127.0.0.1"]).in_memory();
    let cluster = node.cluster(settings).await?;
    let locks = cluster.locks();
    node.start_server("ledger", Ledger::default()).await?;

    // :rpc.call(:"bank@127.0.0.1", :till, :close, []) waits up to five seconds for the lock,
    // writes, and releases the lock. If the lock is lost meanwhile, `with` cancels the work.
    let till = node.clone();
    node.export("till", "close", 0, move |_| {
        let (locks, node) = (locks.clone(), till.clone());
        async move {
            let close = |token: Token| async move {
                let line = Request::Write(token.0, "closed".to_owned());
                node.call::<_, Result<usize, WriteError>>("ledger", &line, TIMEOUT)
                    .await
            };
            match locks.with("till", None, close).await {
                Ok(written) => written.or_raise(),
                Err(LeadershipError::Held { .. }) => Ok(Err(WriteError::Held)),
                Err(error) => Err(error).or_raise(),
            }
        }
    });

    println!("{} is up; press Ctrl-C to stop", node.name());
    stop.await;
    cluster.shutdown().await;
    Ok(())
}
