//! The service that `test/tiebeam/rust_service` calls.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::{FutureExt, StreamExt, stream};
use serde::{Deserialize, Serialize};
use tiebeam_node::service::{self, Context, Handle, Request, Stream};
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

#[derive(Default, Deserialize)]
#[serde(default)]
struct Settings {
    fee: u32,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Options {
    #[serde(alias = "uppercase")]
    upcase: bool,
    max_demand: u32,
    settings: Option<Settings>,
}

#[derive(Serialize, Deserialize)]
struct Word<'a> {
    text: &'a str,
}

type Counter = Handle<Mutex<u8>>;

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Nested {
    Counters { counters: Vec<Counter> },
}

/// Its `Drop` waits until `gate` exists, creates `file`, and panics if that fails.
struct Resource {
    gate: PathBuf,
    file: PathBuf,
}

impl Drop for Resource {
    fn drop(&mut self) {
        await_file(&self.gate);
        std::fs::write(&self.file, "").unwrap();
    }
}

fn await_file(file: &Path) {
    while !file.exists() {
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Uses this many bytes of stack, when it is dropped.
struct Deep(usize);

impl Drop for Deep {
    fn drop(&mut self) {
        let frame = [0_u8; 64 << 10];
        drop(self.0.checked_sub(frame.len()).map(Self));
        std::hint::black_box(&frame);
    }
}

/// Decodes `nil` as the ID of the current thread.
#[derive(Deserialize)]
#[serde(from = "()")]
struct Thread(String);

impl From<()> for Thread {
    fn from((): ()) -> Self {
        Self(format!("{:?}", std::thread::current().id()))
    }
}

/// Creates a file when its path is decoded.
#[derive(Deserialize)]
#[serde(from = "PathBuf")]
struct Touched;

impl From<PathBuf> for Touched {
    fn from(file: PathBuf) -> Self {
        std::fs::write(file, "").unwrap();
        Self
    }
}

struct TestService {
    settings: Settings,
    shared: Counter,
    total: Mutex<u8>,
    sequence: AtomicU32,
    context: Context,
}

#[tiebeam_node::service]
impl TestService {
    fn new(context: Context) -> anyhow::Result<Self> {
        Ok(Self {
            settings: context.init_arg()?,
            shared: Handle::new(Mutex::new(0)),
            total: Mutex::new(0),
            sequence: AtomicU32::new(0),
            context,
        })
    }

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

    #[service(name = "count_ahead", read_ahead)]
    fn count_in_bulk(&self, pid: Pid) -> impl Stream<Item = u32> {
        self.count(pid)
    }

    /// Increments the counter for each item, like a cursor.
    fn advance(&self, counter: Counter) -> impl Iterator<Item = u8> {
        std::iter::repeat_with(move || *self.increment(counter.clone()).lock().unwrap())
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
    #[service(read_ahead)]
    fn numbers(&self, last: u32, file: PathBuf) -> impl Stream<Item = u32> {
        stream::iter((1..=last).chain(std::iter::from_fn(move || {
            await_file(&file);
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

    fn fee(&self) -> u32 {
        self.settings.fee
    }

    fn render<'a>(&self, text: &'a str, options: &Options) -> Cow<'a, str> {
        match options.upcase {
            true => text.to_uppercase().into(),
            false => text.into(),
        }
    }

    async fn join(&self, parts: &[&str], separator: Option<&str>, end: Cow<'_, str>) -> String {
        tokio::task::yield_now().await;
        parts.join(separator.unwrap_or_default()) + &end
    }

    fn concat(&self, first: &[u8], rest: Vec<&[u8]>, last: [u8; 2]) -> (Binary, [u8; 2]) {
        ([first, &rest.concat(), &last].concat().into(), last)
    }

    fn words<'a>(&self, text: &'a str) -> impl Iterator<Item = Word<'a>> {
        let words = text.lines().flat_map(|line| line.split(' '));
        words.map(|text| Word { text })
    }

    fn read(&self, file: &Path) -> std::io::Result<impl Iterator<Item = std::io::Result<String>>> {
        Ok(BufReader::new(std::fs::File::open(file)?).lines())
    }

    fn blocked(&self, witness: Pid, gate: &Path) -> impl Iterator<Item = ()> {
        std::iter::once_with(move || self.block(witness, gate.to_owned()))
    }

    async fn repeat(&self, value: Term) -> Box<dyn Iterator<Item = Term> + Send> {
        Box::new(std::iter::repeat(value))
    }

    fn counter(&self, value: u8) -> Counter {
        Handle::new(Mutex::new(value))
    }

    #[service(read_ahead)]
    fn counters(&self, values: &[u8]) -> impl Iterator<Item = Counter> {
        values.iter().map(|value| self.counter(*value))
    }

    fn collected(&self, value: u8) -> Counter {
        Handle::collected(Mutex::new(value))
    }

    fn collected_bytes(&self, bytes: usize) -> Handle<Vec<u8>> {
        Handle::collected(vec![1; bytes])
    }

    #[service(read_ahead)]
    fn collected_stream(&self, count: usize) -> impl Iterator<Item = Counter> {
        (0..count).map(|_| self.collected(1))
    }

    fn shared(&self) -> &Counter {
        &self.shared
    }

    /// Panics on overflow, while it holds the lock.
    fn increment(&self, counter: Counter) -> Counter {
        let mut value = counter.lock().unwrap();
        *value = value.checked_add(1).unwrap();
        counter.clone()
    }

    fn wrap(&self, counter: Counter) -> Handle<Counter> {
        Handle::new(counter)
    }

    fn increment_wrapped(&self, wrapper: Handle<Counter>) {
        self.increment(Counter::clone(&wrapper));
    }

    fn sum(&self, counters: &[Counter]) -> u8 {
        counters.iter().map(|it| *it.lock().unwrap()).sum()
    }

    fn nest(&self, values: &[u8]) -> Nested {
        let counters = self.counters(values).collect();
        Nested::Counters { counters }
    }

    fn unnest(&self, Nested::Counters { counters }: Nested) -> impl Iterator<Item = u8> {
        counters.into_iter().map(|it| *it.lock().unwrap())
    }

    fn resource(&self, gate: PathBuf, file: PathBuf) -> Handle<Resource> {
        Handle::new(Resource { gate, file })
    }

    /// Creates `started`, waits until `gate` exists, and opens another handle to the resource.
    fn hold(
        &self,
        resource: Handle<Resource>,
        started: &Path,
        gate: &Path,
    ) -> Handle<Handle<Resource>> {
        std::fs::write(started, "").unwrap();
        await_file(gate);
        Handle::new(resource)
    }

    /// Creates `started`, waits until `gate` exists, and returns this many bytes.
    fn download(&self, bytes: usize, started: &Path, gate: &Path) -> Binary {
        std::fs::write(started, "").unwrap();
        await_file(gate);
        vec![1; bytes].into()
    }

    /// Creates `started`, waits until `gate` exists, and returns the size of the data.
    fn upload(&self, data: &[u8], started: &Path, gate: &Path) -> usize {
        self.download(0, started, gate);
        data.len()
    }

    /// Rust refuses this reply if the divisor is zero, and Elixir otherwise.
    fn invalid_counter(&self, divisor: f64) -> (Counter, f64, IncompleteUri) {
        (self.counter(0), 1.0 / divisor, self.incomplete())
    }

    #[service(name = "even?")]
    fn is_even(&self, number: i64) -> bool {
        number % 2 == 0
    }

    /// Writes to this many bytes, and holds them until the call is cancelled.
    fn allocate(&self, bytes: usize) {
        let _memory = std::hint::black_box(vec![1_u8; bytes]);
        while !Request::current().is_some_and(|it| it.is_cancelled()) {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Frees this many bytes in small blocks, behind one that stays, so that glibc keeps them.
    fn fragment(&self, bytes: usize) {
        let mut blocks = vec![vec![1_u8; 2_000]; bytes / 2_000];
        blocks.sort_by_key(|block| block.as_ptr().addr());
        std::mem::forget(blocks.pop());
    }

    /// Calls a blocking function of Tokio, which is allowed here.
    fn lock(&self) -> u8 {
        *tokio::sync::Mutex::new(1).blocking_lock()
    }

    /// The same, where it is not allowed.
    async fn lock_async(&self) -> u8 {
        self.lock()
    }

    /// Uses up most of a task's cooperative budget. Returns whether there was enough.
    async fn spend_budget(&self) -> bool {
        (0..100).all(|_| tokio::task::consume_budget().now_or_never().is_some())
    }

    fn panic_and_abort(&self) {
        extern "C" fn callback() {
            panic!("in a callback");
        }
        callback();
    }

    /// Returns the number of earlier calls.
    fn sequence(&self, _payload: Term) -> u32 {
        self.sequence.fetch_add(1, Ordering::Relaxed)
    }

    /// Waits until `gate` exists. Returns the number of earlier calls, and the threads that have
    /// decoded and run this one.
    fn trace(&self, decoder: Thread, gate: Option<&Path>, panics: bool) -> (u32, String, String) {
        let position = self.sequence.fetch_add(1, Ordering::Relaxed);
        if let Some(gate) = gate {
            await_file(gate);
        }
        assert!(!panics, "as requested");
        // Each of these panics outside the context of a blocking thread.
        tokio::runtime::Handle::current().block_on(async {});
        self.lock();
        (position, decoder.0, Thread::from(()).0)
    }

    /// Reads a counter once `gate` exists.
    fn peek(&self, counter: Counter, _decoded: Touched, gate: &Path) -> u8 {
        await_file(gate);
        self.sum(&[counter])
    }

    /// Uses this many bytes of stack, and returns a value whose `Drop` does too.
    fn recurse(&self, bytes: usize) -> Handle<Deep> {
        drop(Deep(bytes));
        Handle::new(Deep(bytes))
    }

    async fn recurse_async(&self, bytes: usize) {
        tokio::task::yield_now().await;
        drop(Deep(bytes));
    }

    /// Returns the exit code of a shell command, or `None` if a signal has killed it.
    fn shell(&self, line: &str) -> std::io::Result<Option<i32>> {
        let status = std::process::Command::new("sh").args(["-c", line]).status();
        Ok(status?.code())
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
        Ok(TestService::new(context)?)
    })
    .await
}
