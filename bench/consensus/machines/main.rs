//! The Rust node for `bin/bench machines`. It handles the same requests as `on_nodes.exs`.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_bench::voter::{Failure, Voter};
use tiebeam_node::{Atom, ClusterConfig, ClusterHandle, MachineHandle, StateMachine, Term};

const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Serialize, Deserialize)]
struct Bank(BTreeMap<String, i64>);

impl StateMachine for Bank {
    type Command = (String, i64);
    type Reply = i64;

    fn handle_command(&mut self, (account, amount): Self::Command) -> i64 {
        let balance = self.0.entry(account).or_default();
        *balance += amount;
        *balance
    }
}

fn account(number: u64) -> String {
    format!("account:{}", 10_000_000 + number)
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Start(u64),
    Leader(serde::de::IgnoredAny),
    Deposit(u64, u64, u64),
    CatchUp(u64),
}

struct Subject {
    cluster: ClusterHandle,
    /// By number of accounts.
    banks: HashMap<u64, MachineHandle<Bank>>,
}

impl Subject {
    async fn handle(&mut self, request: Request) -> Result<Term, Failure> {
        match request {
            Request::Start(accounts) => {
                let init = move || Bank((0..accounts).map(|n| (account(n), 1_000)).collect());
                let machine = self.cluster.machine(format!("bank{accounts}"));
                let bank = machine.start(init)?.timeout(TIMEOUT);
                self.banks.insert(accounts, bank);
            }
            Request::Leader(_) => {
                let leader = self.cluster.leader().current();
                let name = leader.as_ref().map_or("nil", |(node, _)| node.as_str());
                return Ok(Atom::new(name)?.into());
            }
            Request::Deposit(accounts, callers, each) => {
                let mut tasks = tokio::task::JoinSet::new();
                for caller in 1..=callers {
                    let bank = self.banks[&accounts].clone();
                    tasks.spawn(async move {
                        for n in 1..=each {
                            let command = (account((n * callers + caller) % accounts), 1);
                            bank.command(&command).await?;
                        }
                        Ok::<_, Failure>(())
                    });
                }
                for result in tasks.join_all().await {
                    result?;
                }
            }
            Request::CatchUp(accounts) => self.banks[&accounts].query(|_| ()).await?,
        }
        Ok(Term::atom("ok"))
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let voter = Voter::start(ClusterConfig::lan()).await?;
    let mut subject = Subject {
        cluster: voter.cluster.clone(),
        banks: HashMap::new(),
    };
    voter
        .serve(async |request| subject.handle(request).await)
        .await
}
