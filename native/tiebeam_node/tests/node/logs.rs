//! Captures log events. A process has one global subscriber, so all tests share this one.

use std::sync::{Mutex, Once};
use std::time::Duration;

use tiebeam_node::testing::{TestCluster, eventually};
use tiebeam_node::{CallError, Cookie, GenServer, Node};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

static EVENTS: Mutex<Vec<(Level, String)>> = Mutex::new(Vec::new());

/// Starts capturing warnings and errors, unless another test already has.
pub(crate) fn capture() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| tracing::subscriber::set_global_default(Capture).unwrap());
}

/// Returns the captured events of this level that contain `text`, such as a node name that only the
/// calling test uses.
pub(crate) fn containing(level: Level, text: &str) -> Vec<String> {
    let events = EVENTS.lock().unwrap();
    events
        .iter()
        .filter(|event| event.0 == level && event.1.contains(text))
        .map(|event| event.1.clone())
        .collect()
}

struct Capture;

impl Subscriber for Capture {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        match *metadata.level() <= Level::WARN {
            true => Interest::sometimes(),
            false => Interest::never(),
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let text = format!(
            "filtered {} on {:?}",
            metadata.target(),
            std::thread::current().name()
        );
        EVENTS.lock().unwrap().push((Level::TRACE, text));
        *metadata.level() <= Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        // `Span::current()` finds the subscriber in the same way.
        let reentrant = tracing::dispatcher::get_default(Dispatch::is::<Self>);
        let text = format!(
            "{event:?}, reentrant: {reentrant}, on {:?}",
            std::thread::current().name()
        );
        let captured = (*event.metadata().level(), text);
        EVENTS.lock().unwrap().push(captured);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[tokio::test]
async fn system_threads_leave_the_subscriber_to_the_logging_thread() {
    capture();
    let nodes = TestCluster::start(1).await;
    let mut config = nodes.config("outdated_tool@127.0.0.1");
    config.cookie = Cookie::new("old");
    let tool = Node::start(config).await.unwrap();
    tool.connect("a@127.0.0.1").await.unwrap_err();
    let logged = async || containing(Level::WARN, "outdated_tool").pop();
    let refusal = eventually("the refusal", logged).await;
    assert!(refusal.ends_with(r#"on Some("tiebeam-log")"#), "{refusal}");
    tool.stop().await;
}

#[tokio::test]
async fn unreadable_requests_are_logged_once_per_kind() {
    struct OnlyIntegers;

    impl GenServer for OnlyIntegers {
        type Call = i64;
        type Cast = i64;
        type Reply = ();
    }

    capture();
    let nodes = TestCluster::start(1).await;
    let node = nodes.node(0);
    let server = node.start_anonymous_server(OnlyIntegers).await.unwrap();
    for number in 0..100 {
        let request = format!("text {number}");
        node.cast(&server, &request).unwrap();
        let reply: Result<i64, _> = node.call(&server, &request, Duration::from_secs(60)).await;
        assert!(
            matches!(reply, Err(CallError::BadRequest { .. })),
            "{reply:?}"
        );
    }
    let lines = containing(Level::WARN, "OnlyIntegers");
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(
        lines[0].contains("failed to decode a cast")
            && lines[1].contains("failed to decode a call")
    );
}

#[tokio::test]
async fn node_leaves_the_spans_and_filters_of_the_application_alone() {
    struct Panics;

    impl GenServer for Panics {
        type Call = ();
        type Cast = ();
        type Reply = ();

        fn concurrent_calls(&self) -> usize {
            panic!("beside user code")
        }
    }

    capture();
    let nodes = TestCluster::start(1).await;
    nodes
        .node(0)
        .start_anonymous_server(Panics)
        .await
        .unwrap_err();
    eventually("the panic", async || {
        containing(Level::ERROR, "beside user code").pop()
    })
    .await;
    let mut filtered = containing(Level::TRACE, "util::panic");
    filtered.dedup();
    assert_eq!(
        filtered,
        [r#"filtered tiebeam_node::util::panic on Some("tiebeam-log")"#]
    );

    tracing::warn!("the application's own line");
    let line = &containing(Level::WARN, "the application's own line")[0];
    assert!(line.contains("reentrant: true"), "{line}");
}
