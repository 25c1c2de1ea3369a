//! An application's start from variables, and its shutdown.

use std::sync::Arc;
use std::time::Duration;

use tiebeam_node::application::Settings;
use tiebeam_node::prelude::*;
use tiebeam_node::testing::eventually;
use tiebeam_node::{ApplicationError, HealthError, Status};
use tokio::sync::Notify;

fn settings(name: &str, variables: &[(&str, &str)]) -> Settings {
    let common = [
        ("TIEBEAM_NAME", name),
        ("TIEBEAM_COOKIE", "application"),
        ("TIEBEAM_EPMD", "none"),
    ];
    Settings::from_variables([&common, variables].concat()).unwrap()
}

/// Starts two members. The second has its own name among its seeds.
async fn pair(drain_timeout: &str) -> (Application, Application) {
    let a = Application::start(settings("a@127.0.0.1", &[]))
        .await
        .unwrap();
    let address = format!("a@127.0.0.1=127.0.0.1:{}", a.node().port());
    let variables = [
        ("TIEBEAM_ADDRESS", address.as_str()),
        ("TIEBEAM_JOIN", "a@127.0.0.1, b@127.0.0.1"),
        ("TIEBEAM_CAPABILITY", "gift cards"),
        ("TIEBEAM_DRAIN_TIMEOUT", drain_timeout),
    ];
    let b = Application::start(settings("b@127.0.0.1", &variables))
        .await
        .unwrap();
    let capabilities = a.cluster().unwrap().capabilities();
    eventually("b has joined", async || {
        capabilities.nodes("gift cards").len() == 1
    })
    .await;
    (a, b)
}

/// Starts a call from `a` to `b`, which returns once `finish` has.
async fn running_call<F: Future + Send>(
    a: &Application,
    b: &Application,
    finish: impl Fn() -> F + Clone + Send + Sync + 'static,
) -> tokio::task::JoinHandle<bool> {
    let started = Arc::new(Notify::new());
    let on_start = Arc::clone(&started);
    b.node().export("shop", "order", 0, move |_| {
        on_start.notify_one();
        let finish = finish.clone();
        async move {
            finish().await;
            Ok(true)
        }
    });
    let (node, timeout) = (a.node().clone(), Duration::from_secs(600));
    let call = tokio::spawn(async move {
        let reply = node.apply("b@127.0.0.1", "shop", "order", (), timeout);
        reply.await.unwrap_or(false)
    });
    started.notified().await;
    call
}

async fn await_left(observer: &Application) {
    let status = || {
        observer
            .cluster()
            .unwrap()
            .member("b@127.0.0.1")
            .unwrap()
            .status
    };
    eventually("b has left", async || status() == Status::Left).await;
}

#[tokio::test]
async fn shutdown_drains_then_cleans_up_then_leaves() {
    let (a, b) = pair("600").await;
    let (node, cluster) = (b.node().clone(), b.cluster().unwrap().clone());
    let until_draining = move || {
        let node = node.clone();
        async move {
            while !node.is_draining() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    };
    let call = running_call(&a, &b, until_draining).await;
    b.shutdown_with(async {
        assert_eq!(cluster.check_serving(), Err(HealthError::ShuttingDown));
        assert!(call.await.unwrap());
        assert_eq!(cluster.set_metadata("still a member").await, Ok(()));
    })
    .await;
    await_left(&a).await;
}

#[tokio::test]
async fn call_that_is_forwarded_after_the_drain_finishes_before_the_stop() {
    use tiebeam_node::{Answer, GenServer, Process, ReplyTo, Signal, Term};

    /// Lets the test reply.
    struct Deferring(tokio::sync::mpsc::UnboundedSender<ReplyTo>);

    impl GenServer for Deferring {
        type Call = ();
        type Cast = ();
        type Reply = bool;

        async fn handle_call(&mut self, (): (), from: &ReplyTo, _: &Process) -> Answer<bool> {
            self.0.send(from.clone()).unwrap();
            Answer::Later
        }
    }

    let (a, b) = pair("600").await;
    let (sender, mut calls) = tokio::sync::mpsc::unbounded_channel();
    let server = b.node().start_server("shop", Deferring(sender));
    let (server, mut caller) = (server.await.unwrap(), a.node().spawn_anonymous().unwrap());
    let from = Term::tuple([caller.pid().into(), Term::atom("tag")]);
    let call = Term::tuple([Term::atom("$gen_call"), from, Term::atom("nil")]);
    let (accepted, reply_to) = tokio::sync::oneshot::channel();
    let shutdown = b.shutdown_with(async {
        caller.send(&server, call).unwrap();
        accepted.send(calls.recv().await.unwrap()).unwrap();
    });
    let reply = async {
        let reply_to = reply_to.await.unwrap();
        await_left(&a).await;
        reply_to.reply(&true).unwrap();
    };
    tokio::join!(shutdown, reply);
    let reply = tokio::time::timeout(Duration::from_secs(60), caller.recv()).await;
    let expected = Term::parse("{tag, true}").unwrap();
    assert!(matches!(reply, Ok(Some(Signal::Message(reply))) if reply == expected));
}

#[tokio::test]
async fn stuck_call_does_not_prevent_the_leave() {
    let (a, b) = pair("0.01").await;
    let call = running_call(&a, &b, std::future::pending::<()>).await;
    b.shutdown().await;
    assert!(!call.await.unwrap());
    await_left(&a).await;
}

#[tokio::test]
async fn drain_timeout_of_zero_serves_calls_during_the_cleanup() {
    let (a, b) = pair("0").await;
    b.node().export("shop", "open", 0, |_| async { Ok(true) });
    let call = a
        .node()
        .apply::<bool>("b@127.0.0.1", "shop", "open", (), Duration::MAX);
    assert!(b.shutdown_with(call).await.unwrap());
    await_left(&a).await;
}

#[test]
fn draining_reply_variable_is_refused() {
    let variables = [
        ("TIEBEAM_NAME", "a@127.0.0.1"),
        ("TIEBEAM_COOKIE", "application"),
        ("TIEBEAM_DRAINING_REPLY", "true"),
    ];
    let error = Settings::from_variables(variables).err().unwrap();
    assert!(error.to_string().contains("unset it"), "{error}");
}

#[tokio::test]
async fn cluster_handle_shuts_its_node_down() {
    let (a, b) = pair("").await;
    b.cluster().unwrap().shutdown().await;
    assert!(b.node().is_draining() && b.node().nodes().is_empty());
    await_left(&a).await;
}

#[tokio::test]
async fn starting_application_does_not_serve() {
    let mut settings = settings("a@127.0.0.1", &[]);
    settings.starting = true;
    let app = Application::start(settings).await.unwrap();
    let cluster = app.cluster().unwrap();
    assert_eq!(cluster.check_serving(), Err(HealthError::Starting));
    app.node().set_starting(false);
    eventually("it serves", async || cluster.check_serving()).await;
}

#[tokio::test]
async fn unusable_settings_fail_the_start() {
    let start = |variable| Application::start(settings("a@127.0.0.1", &[variable]));
    let mixed = start(("TIEBEAM_JOIN", "b@localhost")).await;
    assert!(matches!(mixed, Err(ApplicationError::Settings(_))));
    let quoted = start(("TIEBEAM_CLUSTER_ID", "'shop'")).await;
    assert!(matches!(quoted, Err(ApplicationError::Cluster(_))));
}
