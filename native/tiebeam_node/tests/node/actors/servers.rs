//! Servers: message and reply ordering, abandoned calls, and concurrent calls.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tiebeam_node::{CallError, Pid, PoolSettings, SendError, WorkerPool};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::*;

const PARTS: i64 = 200;

/// Streams numbers to the caller from a separate task, then replies with their count.
struct Stream;

impl GenServer for Stream {
    type Call = i64;
    type Cast = ();
    type Reply = i64;

    async fn handle_call(&mut self, count: i64, from: &ReplyTo, process: &Process) -> Answer<i64> {
        let (from, sender) = (from.clone(), process.sender());
        tokio::spawn(async move {
            for number in 0..count {
                sender.send(from.pid(), &("part", number)).unwrap();
            }
            from.reply(&count).unwrap();
        });
        Answer::Later
    }
}

/// Messages sent from a server's task reach the caller's mailbox before that task's reply.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn partial_replies_precede_final_reply() {
    let a = start_node("parts_a", &[]).await;
    let b = start_node("parts_b", &[&a]).await;
    a.start_server("stream", Stream).await.unwrap();
    for node in [&a, &b] {
        for _ in 0..20 {
            let mut caller = node.spawn_anonymous().unwrap();
            // Build the call manually, as on a BEAM, so that the reply arrives in the same mailbox.
            let from = Term::tuple([Term::from(caller.pid()), Term::atom("tag")]);
            let call = Term::tuple([Term::atom("$gen_call"), from, Term::from(PARTS)]);
            caller.send(("stream", "parts_a@127.0.0.1"), call).unwrap();
            for number in 0..PARTS {
                let Signal::Message(part) = next(&mut caller).await else {
                    panic!("no part");
                };
                assert_eq!(part, term(&format!("{{<<\"part\">>,{number}}}")));
            }
            let Signal::Message(reply) = next(&mut caller).await else {
                panic!("no reply");
            };
            assert_eq!(reply, term(&format!("{{tag,{PARTS}}}")));

            // With `Process::call`, check the mailbox once the reply has arrived.
            let to = ("stream", "parts_a@127.0.0.1");
            let count: i64 = caller.call(to, &PARTS, DEADLINE).await.unwrap();
            let waiting = std::iter::from_fn(|| caller.try_recv()).count();
            assert_eq!((count, waiting), (PARTS, PARTS as usize));
        }
    }
    b.stop().await;
    a.stop().await;
}

/// Reports each caller to the test, and again when it abandons the call.
struct CallerReporter(mpsc::UnboundedSender<(Pid, bool)>);

impl GenServer for CallerReporter {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn handle_call(&mut self, (): (), from: &ReplyTo, process: &Process) -> Answer<()> {
        let report_tx = self.0.clone();
        report_tx
            .send((from.pid().clone(), from.is_closed()))
            .unwrap();
        let waiting = from.clone();
        process
            .reply_concurrently(from, async move {
                waiting.closed().await;
                report_tx
                    .send((waiting.pid().clone(), waiting.is_closed()))
                    .unwrap();
            })
            .await
    }
}

async fn next_report(reports: &mut mpsc::UnboundedReceiver<(Pid, bool)>) -> (Pid, bool) {
    let reports = tokio::time::timeout(DEADLINE, reports.recv()).await;
    reports.expect("the server says so in time").unwrap()
}

#[tokio::test]
async fn server_detects_abandoned_call() {
    let a = start_node("patient_a", &[]).await;
    let b = start_node("patient_b", &[&a]).await;
    let (sender, mut reports) = mpsc::unbounded_channel();
    let server = sender.clone();
    a.start_server("patient", CallerReporter(server))
        .await
        .unwrap();
    let pool = PoolSettings::new(2).named("pool");
    let pool = WorkerPool::new(pool, move || CallerReporter(sender.clone()));
    pool.start(&a).await.unwrap();

    // The calls time out. The timeout is long enough for delivery under load, so run them
    // concurrently.
    let mut calls = tokio::task::JoinSet::new();
    for node in [&a, &b] {
        for name in ["patient", "pool"] {
            let (node, to) = (node.clone(), (name, "patient_a@127.0.0.1"));
            let limit = Duration::from_secs(3);
            calls.spawn(async move { node.call::<_, ()>(to, &(), limit).await });
        }
    }
    let mut waiting = Vec::new();
    for _ in 0..2 * calls.len() {
        match next_report(&mut reports).await {
            (caller, false) => waiting.push(caller),
            (caller, true) => {
                let at = waiting.iter().position(|other| *other == caller);
                waiting.swap_remove(at.expect("it waited when the call came"));
            }
        }
    }
    assert!(waiting.is_empty(), "{waiting:?}");
    for call in calls.join_all().await {
        assert!(matches!(call, Err(CallError::Timeout(_))));
    }

    // The callers exit.
    for node in [&a, &b] {
        for name in ["patient", "pool"] {
            let to = (name, "patient_a@127.0.0.1");
            let process = node.spawn_anonymous().unwrap();
            let pid = process.pid().clone();
            let caller_task = node.run(process, move |process| async move {
                process.call::<_, ()>(to, &(), DEADLINE).await.unwrap();
                Ok(())
            });
            let (caller, _) = next_report(&mut reports).await;
            node.send_exit(&caller_task, Term::atom("kill"));
            assert_eq!(next_report(&mut reports).await, (caller, true));
            drop(pid);
        }
    }
    b.stop().await;
    a.stop().await;
}

/// The caller monitors the server that it called, not the one that replies.
#[tokio::test]
async fn forwarded_call_gets_reply() {
    let node = start_node("passes_on", &[]).await;
    let pool = WorkerPool::new(PoolSettings::new(1).named("pool"), Counter::default);
    pool.start(&node).await.unwrap();
    let mut front = node.spawn("front").unwrap();
    let forward = async {
        let Signal::Call(call) = next(&mut front).await else {
            panic!("no call");
        };
        let (request, from) = call.into_parts();
        let call = [Term::atom("$gen_call"), from.to_term(), request];
        front.send("pool", Term::tuple(call)).unwrap();
    };
    let add = Request::Add(3);
    let (sum, ()) = tokio::join!(node.call::<_, i64>("front", &add, DEADLINE), forward);
    assert_eq!(sum.unwrap(), 3);
    node.stop().await;
}

/// Handles a few calls concurrently, and replies when the test releases them.
struct Gated {
    gate: Arc<Semaphore>,
    running: Arc<AtomicUsize>,
    finished: Arc<AtomicUsize>,
}

impl GenServer for Gated {
    type Call = i64;
    type Cast = ();
    type Reply = i64;

    fn concurrent_calls(&self) -> usize {
        3
    }

    async fn handle_call(&mut self, number: i64, from: &ReplyTo, process: &Process) -> Answer<i64> {
        let (gate, running) = (Arc::clone(&self.gate), Arc::clone(&self.running));
        let reply = async move {
            running.fetch_add(1, Ordering::SeqCst);
            assert!(number >= 0, "as the test asked");
            gate.acquire().await.unwrap().forget();
            running.fetch_sub(1, Ordering::SeqCst);
            number * 2
        };
        process.reply_concurrently(from, reply).await
    }

    async fn handle_cast(&mut self, (): (), _: &Process) -> Flow {
        Flow::Stop(Term::atom("normal"))
    }

    async fn terminate(&mut self, _: &Term, _: &Process) {
        self.finished
            .store(self.running.load(Ordering::SeqCst) + 1, Ordering::SeqCst);
    }
}

fn gated() -> (Gated, Arc<Semaphore>, Arc<AtomicUsize>, Arc<AtomicUsize>) {
    let (gate, running) = (Arc::new(Semaphore::new(0)), Arc::default());
    let finished = Arc::default();
    let server = Gated {
        gate: Arc::clone(&gate),
        running: Arc::clone(&running),
        finished: Arc::clone(&finished),
    };
    (server, gate, running, finished)
}

#[tokio::test]
async fn concurrent_calls_are_bounded() {
    let node = start_node("beside", &[]).await;
    let (server, gate, running, finished) = gated();
    let pid = node.start_server("gated", server).await.unwrap();
    let calls: Vec<_> = (0..5)
        .map(|number| {
            let node = node.clone();
            tokio::spawn(async move { node.call::<_, i64>("gated", &number, DEADLINE).await })
        })
        .collect();
    let three = || (running.load(Ordering::SeqCst) == 3).then_some(());
    eventually("three calls run", three).await;
    // The fourth call waits for a concurrency slot, and the fifth is in the mailbox.
    eventually("one waits", || {
        (node.mailbox_len(&pid) == Some(1)).then_some(())
    })
    .await;
    assert_eq!(running.load(Ordering::SeqCst), 3);

    gate.add_permits(2);
    eventually("the others have their turn", three).await;
    // A stopping server finishes the calls that it has accepted.
    node.cast("gated", &()).unwrap();
    gate.add_permits(3);
    for (number, call) in calls.into_iter().enumerate() {
        assert_eq!(call.await.unwrap().unwrap(), 2 * number as i64);
    }
    assert!(node.wait_for_exit(&pid).await.as_atom().is_some());
    let finished = finished.load(Ordering::SeqCst);
    assert_eq!(finished, 1, "none ran when it ended");
    node.stop().await;
}

#[tokio::test]
async fn concurrent_handler_panic_exits_server() {
    let node = start_node("beside_panic", &[]).await;
    let (server, ..) = gated();
    node.start_server("gated", server).await.unwrap();
    match node.call::<_, i64>("gated", &-1, DEADLINE).await {
        Err(CallError::Exit(reason)) => {
            assert_eq!(reason, term("{panic,<<\"as the test asked\">>}"))
        }
        other => panic!("{other:?}"),
    }
    node.stop().await;
}

/// Reports that it is being dropped, then panics.
struct PanicOnDrop(Option<oneshot::Sender<()>>);

impl Drop for PanicOnDrop {
    fn drop(&mut self) {
        let _ = self.0.take().map(|dropped| dropped.send(()));
        panic!("as the test asked");
    }
}

#[tokio::test]
async fn drop_panic_in_killed_process_is_isolated() {
    let node = start_node("fragile", &[]).await;
    node.start_server("counter", Counter::default())
        .await
        .unwrap();
    let (report_tx, dropped) = oneshot::channel();
    let guard = PanicOnDrop(Some(report_tx));
    let process = node.spawn_anonymous().unwrap();
    let (holds, held) = oneshot::channel();
    let pid = node.run(process, |_| async move {
        let _guard = guard;
        holds.send(()).unwrap();
        std::future::pending().await
    });
    held.await.unwrap();
    node.send_exit(&pid, Term::atom("kill"));
    let dropped = tokio::time::timeout(DEADLINE, dropped).await;
    dropped.expect("the value is dropped").unwrap();
    let sum: i64 = node
        .call("counter", &Request::Add(3), DEADLINE)
        .await
        .unwrap();
    assert_eq!(sum, 3);
    node.stop().await;
}

/// Stops with its first reply. Reports its cleanup, and optionally panics during it.
#[derive(Default)]
struct Leaving {
    caller: Option<Pid>,
    panics: bool,
}

impl GenServer for Leaving {
    type Call = bool;
    type Cast = ();
    type Reply = String;

    async fn handle_call(&mut self, panics: bool, from: &ReplyTo, _: &Process) -> Answer<String> {
        (self.caller, self.panics) = (Some(from.pid().clone()), panics);
        Answer::ReplyAndStop("done".to_owned(), Term::atom("normal"))
    }

    async fn terminate(&mut self, _: &Term, process: &Process) {
        let caller = self.caller.as_ref().unwrap();
        process.send_value(caller, &"cleaned up").unwrap();
        assert!(!self.panics, "as the test asked");
    }
}

/// The server's resources are released by the time that its final reply arrives.
#[tokio::test]
async fn terminate_runs_before_final_reply() {
    let node = start_node("leaving", &[]).await;
    for panics in [false, true] {
        let server = node.start_anonymous_server(Leaving::default()).await;
        let mut caller = node.spawn_anonymous().unwrap();
        // Build the call manually, so that both messages arrive in the same mailbox.
        let from = Term::tuple([Term::from(caller.pid()), Term::atom("tag")]);
        let call = [Term::atom("$gen_call"), from, Term::from(panics)];
        caller.send(server.unwrap(), Term::tuple(call)).unwrap();
        for expected in ["<<\"cleaned up\">>", "{tag,<<\"done\">>}"] {
            match next(&mut caller).await {
                Signal::Message(message) => assert_eq!(message, term(expected)),
                other => panic!("{other:?}"),
            }
        }
    }
    node.stop().await;
}

/// The process stays alive, but is only intermittently registered. A call that fails with
/// [`CallError::NoProcess`] must be safe to retry.
#[tokio::test]
async fn noproc_request_counts_as_unhandled() {
    let node = start_node("fleeting", &[]).await;
    let mut process = node.spawn_anonymous().unwrap();
    let pid = process.pid().clone();
    let handling = std::thread::spawn(move || {
        let mut handled = HashSet::new();
        loop {
            process.register("fleeting").unwrap();
            process.node().unregister("fleeting");
            match process.try_recv() {
                Some(Signal::Call(call)) => {
                    handled.insert(call.decode::<i64>().unwrap());
                    call.reply(&()).unwrap();
                }
                Some(_) => return handled,
                None => {}
            }
        }
    });
    let mut refused = Vec::new();
    for number in 0..20_000 {
        match node.call::<_, ()>("fleeting", &number, DEADLINE).await {
            Ok(()) => {}
            Err(CallError::NoProcess) => refused.push(number),
            Err(error) => panic!("{error}"),
        }
    }
    node.send(&pid, Term::atom("done")).unwrap();
    let handled = handling.join().unwrap();
    refused.retain(|number| handled.contains(number));
    assert!(refused.is_empty(), "{refused:?}");
    node.stop().await;
}

#[tokio::test]
async fn call_from_exited_process_fails_immediately() {
    let node = start_node("late_caller", &[]).await;
    node.start_server("counter", Counter::default())
        .await
        .unwrap();
    let process = node.spawn_anonymous().unwrap();
    let sender = process.sender();
    process.exit(Term::atom("normal"));
    let call = sender.call::<_, i64>("counter", &Request::Add(1), DEADLINE);
    match call.await {
        Err(CallError::Send(SendError::Ended)) => {}
        other => panic!("{other:?}"),
    }
    node.stop().await;
}

/// Calls itself by pid, by name, and by name and node.
struct SelfCaller;

impl GenServer for SelfCaller {
    type Call = u8;
    type Cast = ();
    type Reply = bool;

    async fn handle_call(&mut self, mode: u8, _: &ReplyTo, process: &Process) -> Answer<bool> {
        let node = process.node();
        let reply: Result<bool, CallError> = match mode {
            0 => process.call(process.pid(), &1, DEADLINE).await,
            1 => node.call("selfish", &0, DEADLINE).await,
            2 => {
                node.call(("selfish", node.name().as_str()), &0, DEADLINE)
                    .await
            }
            _ => process.sender().call(process.pid(), &0, DEADLINE).await,
        };
        Answer::Reply(matches!(reply, Err(CallError::CallingSelf)))
    }
}

#[tokio::test]
async fn self_call_fails_immediately() {
    let node = start_node("selfish", &[]).await;
    node.start_server("selfish", SelfCaller).await.unwrap();
    for mode in 0..4 {
        assert!(
            node.call::<_, bool>("selfish", &mode, DEADLINE)
                .await
                .unwrap()
        );
    }
    node.stop().await;
}

#[tokio::test]
async fn invalid_request_fails_call() {
    let node = start_node("wrong_request", &[]).await;
    node.start_server("counter", Counter::default())
        .await
        .unwrap();
    match node.call::<_, i64>("counter", &"add", DEADLINE).await {
        Err(CallError::BadRequest(text)) => assert!(text.contains("variant add"), "{text}"),
        other => panic!("{other:?}"),
    }
    // The error is no reply, even if the caller accepts any.
    let result = node.call::<_, Term>("counter", &"add", DEADLINE).await;
    assert!(
        matches!(result, Err(CallError::BadRequest(_))),
        "{result:?}"
    );
    node.stop().await;
}

#[tokio::test]
async fn sys_returns_server_state() {
    let node = start_node("state", &[]).await;
    node.start_server("counter", Counter::default())
        .await
        .unwrap();
    let mut process = node.spawn_anonymous().unwrap();
    let from = Term::tuple([Term::from(process.pid()), Term::atom("tag")]);
    let request = Term::tuple([Term::atom("system"), from, Term::atom("get_state")]);
    process.send("counter", request).unwrap();
    let Signal::Message(reply) = next(&mut process).await else {
        panic!("no reply");
    };
    assert_eq!(reply, term("{tag,undefined}"));
    node.stop().await;
}
