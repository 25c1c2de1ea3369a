//! The service that `test/tiebeam/rust_service` calls.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use tiebeam_node::service::{self, Context, Request, Stream};
use tiebeam_node::{Atom, Binary, Node, Pid, Term};
use tracing::Instrument;

#[derive(Deserialize)]
struct Order {
    items: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    cents: u32,
}

#[derive(Serialize, Deserialize)]
struct Invoice {
    total: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Declined {
    Empty,
    OverLimit(u64),
}

#[derive(Debug, thiserror::Error)]
#[error("the ledger is locked")]
struct Locked;

#[derive(Serialize)]
#[serde(rename = "Elixir.URI")]
struct IncompleteUri {
    host: &'static str,
}

/// Sends `:started` to a process when it is created, and `:dropped` when it is dropped.
struct Witness(Node, Pid);

impl Witness {
    fn new(node: &Node, pid: Pid) -> Self {
        let _ = node.send(&pid, Term::atom("started"));
        Self(node.clone(), pid)
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        let _ = self.0.send(&self.1, Term::atom("dropped"));
    }
}

#[derive(Serialize)]
struct Tree(Vec<Tree>);

struct TestService {
    total: Mutex<u8>,
    context: Context,
}

#[tiebeam_node::service]
impl TestService {
    /// Adds two integers.
    ///
    ///     add(2, 3)
    fn add(&self, a: i64, b: i64) -> i64 {
        a + b
    }

    async fn echo(&self, value: Term) -> Term {
        value
    }

    async fn node(&self) -> &Atom {
        self.context.node().name()
    }

    fn length(&self, r#in: Binary, (_a, _b): (u8, u8), _end: bool) -> usize {
        r#in.len()
    }

    async fn invoice(&self, order: Order) -> Result<Invoice, Declined> {
        match order.items.iter().map(|item| u64::from(item.cents)).sum() {
            0 => Err(Declined::Empty),
            total @ 1..1000 => Ok(Invoice { total }),
            total => Err(Declined::OverLimit(total)),
        }
    }

    fn parse(&self, text: String) -> anyhow::Result<i64> {
        text.parse().context("invalid amount")
    }

    async fn book(&self, locked: bool) -> Result<(), Locked> {
        if locked { Err(Locked) } else { Ok(()) }
    }

    fn divide(&self, a: f64, b: f64) -> f64 {
        a / b
    }

    fn incomplete(&self) -> IncompleteUri {
        IncompleteUri { host: "localhost" }
    }

    fn panic(&self) {
        panic!("in a thread");
    }

    async fn panic_async(&self, number: u8) {
        panic!("in task {number}");
    }

    #[cfg(any())]
    fn disabled(&self) {}

    /// Returns when the file exists.
    async fn wait(&self, witness: Pid, file: PathBuf) {
        let _witness = Witness::new(self.context.node(), witness);
        while !file.exists() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Blocks until the file exists, or the call is cancelled.
    fn block(&self, witness: Pid, file: PathBuf) {
        let _witness = Witness::new(self.context.node(), witness);
        while !file.exists() && !Request::current().is_some_and(|it| it.is_cancelled()) {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Counts forever, and reports each number that it produces.
    fn count(&self, pid: Pid) -> impl Stream<Item = u32> {
        let witness = Witness::new(self.context.node(), pid);
        stream::iter(1..).inspect(move |number: &u32| {
            let Witness(node, pid) = &witness;
            let _ = node.send_value(pid, &(Atom::of("produced"), number));
        })
    }

    async fn lines(&self, text: String) -> anyhow::Result<impl Stream<Item = anyhow::Result<i64>>> {
        anyhow::ensure!(!text.is_empty(), "no lines");
        let lines: Vec<_> = text.lines().map(str::to_owned).collect();
        Ok(stream::iter(lines).map(|line| {
            assert_ne!(line, "panic");
            Ok(line.parse()?)
        }))
    }

    async fn log(&self, message: String) -> Option<String> {
        println!("printed");
        let event = async move { tracing::warn!(invoice = 7, time = "noon", "{message}") };
        let task = event.instrument(tracing::info_span!("inner", attempt = 2));
        tokio::spawn(task).await.ok()?;
        Some(Request::current()?.traceparent()?.to_owned())
    }

    async fn put(&self, key: String, value: String) -> anyhow::Result<()> {
        self.context.cluster()?.kv().put(&key, &value).await?;
        Ok(())
    }

    fn abort(&self) {
        tracing::error!("about to abort");
        eprintln!("last words");
        std::process::abort();
    }

    /// Blocks without checking for cancellation, after creating the file.
    fn sleep(&self, milliseconds: u64, file: Option<PathBuf>) -> std::io::Result<u32> {
        file.map(std::fs::File::create).transpose()?;
        std::thread::sleep(Duration::from_millis(milliseconds));
        Ok(std::process::id())
    }

    /// Panics on overflow, while it holds the lock.
    fn accumulate(&self, amount: u8) -> u8 {
        let mut total = self.total.lock().unwrap();
        *total = total.checked_add(amount).unwrap();
        *total
    }

    fn append(&self, file: PathBuf, line: String) -> std::io::Result<()> {
        let mut file = std::fs::File::options()
            .create(true)
            .append(true)
            .open(file)?;
        file.write_all(line.as_bytes())
    }

    fn tree(&self, depth: usize) -> Tree {
        (0..depth).fold(Tree(Vec::new()), |tree, _| Tree(vec![tree]))
    }

    fn notify(&self, pid: Pid, message: Term) -> anyhow::Result<()> {
        Ok(self.context.try_node()?.send(&pid, message)?)
    }

    /// Counts to `last`, and then blocks its thread until the file exists.
    fn numbers(&self, last: u32, file: PathBuf) -> impl Stream<Item = u32> {
        stream::iter((1..=last).chain(std::iter::from_fn(move || {
            while !file.exists() {
                std::thread::sleep(Duration::from_millis(5));
            }
            None
        })))
    }

    /// Prints and logs progress, with an error after every 1,000 steps.
    fn chatter(&self, steps: u32) {
        for step in 1..=steps {
            println!("step {step}");
            tracing::info!("step {step}");
            if step % 1000 == 0 {
                tracing_log::log::error!("logged {step}");
                eprintln!("error: printed {step}");
            }
        }
    }

    fn environment(&self) -> BTreeMap<String, String> {
        std::env::vars().collect()
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    service::run(async |context| {
        if let Ok(path) = std::env::var("TEST_SERVICE_DATA") {
            std::fs::read(path).context("failed to load the data")?;
        }
        if std::env::var("TEST_SERVICE_LOGGER").is_ok() {
            tracing_log::LogTracer::init().unwrap();
        }
        Ok(TestService {
            total: Mutex::new(0),
            context,
        })
    })
    .await
}
