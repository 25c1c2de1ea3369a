//! Calls that a running server cannot answer, and replies that are no result.

use tiebeam_node::{CallError, Failure, PoolError, PoolSettings, WorkerPool};

use super::*;

#[derive(Serialize, Deserialize, Clone, Copy, Debug)]
#[serde(rename_all = "snake_case")]
enum Way {
    Now,
    Later,
    Concurrently,
    Stopping,
}

/// Replies with a quotient, which has no term if it is not finite. It handles no casts.
struct Divider;

impl GenServer for Divider {
    type Call = (Way, f64);
    type Cast = u8;
    type Reply = f64;

    async fn handle_call(
        &mut self,
        (way, divisor): (Way, f64),
        from: &ReplyTo,
        process: &Process,
    ) -> Answer<f64> {
        let quotient = 1.0 / divisor;
        match way {
            Way::Now => Answer::Reply(quotient),
            Way::Later => {
                let _ = from.clone().reply(&quotient);
                Answer::Later
            }
            Way::Concurrently => {
                process
                    .reply_concurrently(from, async move { quotient })
                    .await
            }
            Way::Stopping => Answer::ReplyAndStop(quotient, Term::atom("normal")),
        }
    }
}

#[tokio::test]
async fn unwritable_reply_fails_the_call() {
    let a = start_node("a", &[]).await;
    let b = start_node("b", &[&a]).await;
    for node in [&a, &b] {
        let server = a.start_anonymous_server(Divider).await.unwrap();
        for way in [Way::Now, Way::Later, Way::Concurrently, Way::Stopping] {
            let result = node.call::<_, Term>(&server, &(way, 0), DEADLINE).await;
            let error = result.unwrap_err();
            assert!(
                matches!(error, CallError::BadReply(_)),
                "{way:?}: {error:?}"
            );
            assert!(!error.is_outage() && !error.is_retryable());
        }
    }
}

#[tokio::test]
async fn pool_passes_on_a_failed_call() {
    let node = start_node("a", &[]).await;
    let pool = WorkerPool::new(PoolSettings::new(1).named("dividers"), || Divider);
    pool.start(&node).await.unwrap();
    let direct = pool.call::<_, Term>(&"half", DEADLINE).await;
    assert!(
        matches!(direct, Err(PoolError::Call(CallError::BadRequest(_)))),
        "{direct:?}"
    );
    let named = node.call::<_, Term>("dividers", &"half", DEADLINE).await;
    assert!(matches!(named, Err(CallError::BadRequest(_))), "{named:?}");
    let named = node
        .call::<_, Term>("dividers", &(Way::Now, 0), DEADLINE)
        .await;
    assert!(matches!(named, Err(CallError::BadReply(_))), "{named:?}");
}

#[tokio::test]
async fn forwarded_call_fails_too() {
    let node = start_node("a", &[]).await;
    let server = node.start_anonymous_server(Divider).await.unwrap();
    let mut proxy = node.spawn("proxy").unwrap();
    let forward = async {
        let Some(Signal::Call(call)) = proxy.recv().await else {
            panic!("expected a call");
        };
        let (request, from) = call.into_parts();
        let call = Term::tuple([Term::atom("$gen_call"), from.to_term(), request]);
        proxy.send(&server, call).unwrap();
    };
    let (result, ()) = tokio::join!(node.call::<_, Term>("proxy", &"half", DEADLINE), forward);
    assert!(
        matches!(result, Err(CallError::BadRequest(_))),
        "{result:?}"
    );
}

#[tokio::test]
async fn unhandled_cast_stops_the_server() {
    let node = start_node("a", &[]).await;
    let server = node.start_anonymous_server(Divider).await.unwrap();
    let mut watcher = node.spawn_anonymous().unwrap();
    watcher.monitor(&server);
    node.cast(&server, &1).unwrap();
    let signal = format!("{:?}", watcher.recv().await);
    assert!(signal.contains("neither handle_cast"), "{signal}");
}

#[tokio::test]
async fn bare_atom_is_no_string() {
    let node = start_node("a", &[]).await;
    let mut server = node.spawn("keys").unwrap();
    let reply = async {
        let Some(Signal::Call(call)) = server.recv().await else {
            panic!("expected a call");
        };
        call.reply_term(Term::atom("not_found")).unwrap();
    };
    let (result, ()) = tokio::join!(node.call::<_, String>("keys", &(), DEADLINE), reply);
    assert!(matches!(result, Err(CallError::Reply { .. })), "{result:?}");

    let caller = start_node("b", &[&node]).await;
    let peer = node.name().as_str();
    let name = caller.apply::<String>(peer, "erlang", "node", (), DEADLINE);
    let error = name.await.unwrap_err().to_string();
    assert!(error.contains("read it as an Atom"), "{error}");
}
