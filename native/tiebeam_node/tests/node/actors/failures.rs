//! Servers that fail: in `init`, in a handler, or by dropping a call.

use tiebeam_node::{CallError, CallbackError, ChildSpec, SpawnError, Strategy, Supervisor, Token};
use tiebeam_node::{from_term, to_term};
use tokio::sync::mpsc;

use super::*;

#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq)]
#[serde(rename_all = "snake_case")]
enum Fault {
    None,
    Error,
    Panic,
    ConcurrentPanic,
    Kill,
    Forget,
    DropInTask,
    Keep,
    Forward,
}

/// Fails as it is told to, and reports the reason that `terminate` gets.
struct Faulty {
    in_init: Fault,
    kept: Vec<ReplyTo>,
    terminated: mpsc::UnboundedSender<Term>,
}

fn faulty(in_init: Fault) -> (Faulty, mpsc::UnboundedReceiver<Term>) {
    let (terminated, reasons) = mpsc::unbounded_channel();
    (
        Faulty {
            in_init,
            kept: Vec::new(),
            terminated,
        },
        reasons,
    )
}

const ERROR: &str = r#"{error, <<"invalid digit found in string">>}"#;
const PANIC: &str = r#"{panic, <<"as the test asked">>}"#;

fn fail(fault: Fault) -> Result<Flow, CallbackError> {
    assert!(fault != Fault::Panic, "as the test asked");
    if fault == Fault::Error {
        "x".parse::<u8>()?;
    }
    Ok(Flow::Continue)
}

impl GenServer for Faulty {
    type Call = Fault;
    type Cast = Fault;
    type Reply = ();

    async fn try_init(&mut self, process: &Process) -> Result<(), CallbackError> {
        if self.in_init == Fault::Kill {
            process.send_exit(process.pid(), Term::atom("kill"));
            std::future::pending::<()>().await;
        }
        fail(self.in_init).map(drop)
    }

    async fn try_handle_call(
        &mut self,
        fault: Fault,
        from: &ReplyTo,
        process: &Process,
    ) -> Result<Answer<()>, CallbackError> {
        fail(fault)?;
        match fault {
            Fault::ConcurrentPanic => {
                let work = async { drop(fail(Fault::Panic)) };
                return Ok(process.reply_concurrently(from, work).await);
            }
            Fault::Forget => {}
            Fault::DropInTask => {
                let from = from.clone();
                tokio::spawn(async move { drop(from) });
            }
            Fault::Keep => self.kept.push(from.clone()),
            Fault::Forward => {
                let call = [Term::atom("$gen_call"), from.to_term(), Term::atom("none")];
                process.send(process.pid(), Term::tuple(call))?;
            }
            _ => return Ok(Answer::Reply(())),
        }
        Ok(Answer::Later)
    }

    async fn try_handle_cast(
        &mut self,
        fault: Fault,
        process: &Process,
    ) -> Result<Flow, CallbackError> {
        if fault == Fault::None {
            process.send_value_after(process.pid(), &Fault::Error, Duration::ZERO)?;
        }
        fail(fault)
    }

    async fn try_handle_info(
        &mut self,
        signal: Signal,
        _: &Process,
    ) -> Result<Flow, CallbackError> {
        fail(signal.decode()?)
    }

    async fn terminate(&mut self, reason: &Term, _: &Process) {
        let _ = self.terminated.send(reason.clone());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_init_reports_its_reason_and_frees_its_name() {
    let node = start_node("a", &[]).await;
    for (fault, reason) in [
        (Fault::Error, ERROR),
        (Fault::Panic, PANIC),
        (Fault::Kill, "killed"),
    ] {
        for _ in 0..30 {
            let (server, mut reasons) = faulty(fault);
            let error = node.start_server("server", server).await.unwrap_err();
            assert!(
                matches!(&error, SpawnError::Init(it) if *it == term(reason)),
                "{error:?}"
            );
            assert_eq!(node.whereis("server"), None);
            assert_eq!(reasons.recv().await, None);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_supervisor_frees_its_name() {
    let node = start_node("a", &[]).await;
    let child = ChildSpec::server("child", || faulty(Fault::Error).0);
    let supervisor = Supervisor::new(Strategy::OneForOne)
        .named("tree")
        .child(child);
    for _ in 0..30 {
        let error = supervisor.start(&node).await.unwrap_err();
        assert!(matches!(error, SpawnError::Init(_)), "{error:?}");
    }
}

#[tokio::test]
async fn failing_handler_runs_terminate_and_callers_see_its_reason() {
    let node = start_node("a", &[]).await;
    for (fault, reason) in [
        (Fault::Error, ERROR),
        (Fault::Panic, PANIC),
        (Fault::ConcurrentPanic, PANIC),
    ] {
        let (server, mut reasons) = faulty(Fault::None);
        let server = node.start_anonymous_server(server).await.unwrap();
        let call = async |fault: Fault| node.call::<_, ()>(&server, &fault, DEADLINE).await;
        let (kept, failed) = tokio::join!(biased; call(Fault::Keep), call(fault));
        for result in [kept, failed] {
            assert!(
                matches!(&result, Err(CallError::Exit(it)) if *it == term(reason)),
                "{result:?}"
            );
        }
        assert_eq!(reasons.try_recv(), Ok(term(reason)));
    }
    // The last one fails on the message of its timer.
    for (fault, reason) in [
        (Fault::Error, ERROR),
        (Fault::Panic, PANIC),
        (Fault::None, ERROR),
    ] {
        let (server, mut reasons) = faulty(Fault::None);
        let server = node.start_anonymous_server(server).await.unwrap();
        node.cast(&server, &fault).unwrap();
        assert_eq!(reasons.recv().await, Some(term(reason)));
    }
}

#[tokio::test]
async fn dropped_reply_address_fails_the_call() {
    let a = start_node("a", &[]).await;
    let b = start_node("b", &[&a]).await;
    let server = a
        .start_anonymous_server(faulty(Fault::None).0)
        .await
        .unwrap();
    for node in [&a, &b] {
        for fault in [Fault::Forget, Fault::DropInTask] {
            let result = node.call::<_, Term>(&server, &fault, DEADLINE).await;
            assert!(matches!(result, Err(CallError::NoReply)), "{result:?}");
        }
        node.call::<_, ()>(&server, &Fault::Forward, DEADLINE)
            .await
            .unwrap();
    }
}

#[test]
fn token_is_its_number() {
    assert_eq!(u64::from(Token(7)), 7);
    assert_eq!(to_term(&Token(7)), Ok(term("7")));
    assert_eq!(from_term(&term("7")), Ok(Token(7)));
}
