//! Incoming calls: draining, cancellation, fairness and overload.

use std::sync::{Arc, RwLock};
use std::time::Duration;

use tiebeam_node::{
    Answer, CallError, Failure, GenServer, Node, Pid, Process, ReplyTo, RpcError, Term,
};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use super::beam::Beam;
use super::{DEADLINE, config, free_port, message, pair, start, term, with_deadline};

/// Reports that it has started, then waits for a permit.
#[derive(Clone)]
struct Slow {
    started: mpsc::UnboundedSender<()>,
    permits: Arc<Semaphore>,
}

impl Slow {
    fn new() -> (Self, mpsc::UnboundedReceiver<()>) {
        let (started, starts) = mpsc::unbounded_channel();
        let permits = Arc::new(Semaphore::new(0));
        (Self { started, permits }, starts)
    }

    async fn run(&self) {
        self.started.send(()).unwrap();
        self.permits.acquire().await.unwrap().forget();
    }

    /// Exports `slow:run/0`.
    fn export(&self, node: &Node) {
        let slow = self.clone();
        node.export("slow", "run", 0, move |args| {
            let slow = slow.clone();
            async move {
                args.decode::<()>()?;
                slow.run().await;
                Ok(1)
            }
        });
    }
}

impl GenServer for Slow {
    type Call = ();
    type Cast = ();
    type Reply = i64;

    async fn handle_call(&mut self, (): (), from: &ReplyTo, process: &Process) -> Answer<i64> {
        let slow = self.clone();
        let reply = async move {
            slow.run().await;
            1
        };
        process.reply_concurrently(from, reply).await
    }
}

#[tokio::test]
async fn drain_finishes_running_calls_and_rejects_new() {
    let beam = Beam::start().await;
    let (slow, mut starts) = Slow::new();
    let other = beam.rust_node("other").await;
    slow.export(&other);
    other.start_server("slow", slow.clone()).await.unwrap();
    let calls = r#"other = :"other@127.0.0.1"
        [fn -> :rpc.call(other, :slow, :run, []) end,
         fn -> GenServer.call({:rex, other}, {:call, :slow, :run, [], self()}, :infinity) end,
         fn ->
           try do
             GenServer.call({:slow, other}, nil, :infinity)
           catch
             :exit, {reason, _call} -> reason
           end
         end]
        |> Enum.map(&Task.async/1) |> Task.await_many(:infinity)"#;
    let stop = async {
        for _ in 0..3 {
            with_deadline(starts.recv()).await;
        }
        assert_eq!(other.drain(Duration::ZERO).await.unwrap_err().running, 3);
        assert!(other.is_draining());
        let refusal = "{draining, <<\"the node is shutting down; retry on another node\">>}";
        let badrpc = format!("{{badrpc, {{'EXIT', {{{refusal}, []}}}}}}");
        let refused = format!("[{badrpc}, {badrpc}, noproc]");
        assert_eq!(beam.eval(calls).await, term(&refused));
        let built_in = r#":rpc.call(:"other@127.0.0.1", :erlang, :node, [])"#;
        assert_eq!(beam.eval(built_in).await, term("'other@127.0.0.1'"));

        slow.permits.add_permits(3);
        other.drain(DEADLINE).await.unwrap();
        other.stop().await;
    };
    let (results, ()) = tokio::join!(beam.eval(calls), stop);
    assert_eq!(results, term("[1, 1, 1]"));
}

#[tokio::test]
async fn draining_node_still_serves_itself() {
    let (a, b) = pair().await;
    let (slow, _starts) = Slow::new();
    slow.permits.add_permits(2);
    slow.export(&b);
    let server = b.start_server("slow", slow).await.unwrap();
    b.drain(DEADLINE).await.unwrap();

    let error = a.call::<_, i64>(&server, &(), DEADLINE).await.unwrap_err();
    assert!(
        matches!(error, CallError::NoProcess) && error.is_retryable(),
        "{error}"
    );
    let refused = a
        .apply::<i64>("b@127.0.0.1", "slow", "run", (), DEADLINE)
        .await;
    assert!(refused.unwrap_err().is_retryable());

    assert_eq!(b.call::<_, i64>(&server, &(), DEADLINE).await.unwrap(), 1);
    let own = b
        .apply::<i64>("b@127.0.0.1", "slow", "run", (), DEADLINE)
        .await;
    assert_eq!(own.unwrap(), 1);
}

#[tokio::test]
async fn draining_node_serves_a_caller_that_would_not_see_an_exit() {
    let beam = Beam::start().await;
    let (slow, _starts) = Slow::new();
    slow.permits.add_permits(1);
    beam.node.start_server("slow", slow).await.unwrap();
    beam.node.drain(DEADLINE).await.unwrap();
    let forwarded = r#"tag = make_ref()
        send({:slow, rust}, {:"$gen_call", {self(), tag}, nil})
        receive do: ({^tag, reply} -> reply)"#;
    assert_eq!(beam.eval(forwarded).await, term("1"));
}

/// Calls a server without a monitor, as a process does that forwards a call.
fn forward(caller: &Process, server: &Pid) {
    let from = Term::tuple([caller.pid().into(), Term::atom("tag")]);
    let call = Term::tuple([Term::atom("$gen_call"), from, Term::atom("nil")]);
    caller.send(server, call).unwrap();
}

#[tokio::test]
async fn drain_waits_for_forwarded_calls_and_then_refuses_a_steady_stream() {
    let (a, b) = pair().await;
    let (slow, mut starts) = Slow::new();
    let server = b.start_server("slow", slow.clone()).await.unwrap();
    let mut caller = a.spawn_anonymous().unwrap();
    forward(&caller, &server);
    with_deadline(starts.recv()).await;
    assert_eq!(b.drain(Duration::ZERO).await.unwrap_err().running, 1);
    let stream = async {
        // Each call starts before the previous one finishes, so one is always running.
        loop {
            forward(&caller, &server);
            tokio::select! {
                _ = starts.recv() => slow.permits.add_permits(1),
                refusal = message(&mut caller) => break refusal,
            }
            assert_eq!(message(&mut caller).await, term("{tag, 1}"));
        }
    };
    let drain = b.drain(DEADLINE);
    tokio::pin!(drain);
    let refusal = tokio::select! {
        result = &mut drain => panic!("the drain left a call running: {result:?}"),
        refusal = stream => refusal,
    };
    assert!(refusal.to_string().contains("draining"), "{refusal}");
    slow.permits.add_permits(1);
    drain.await.unwrap();
    assert_eq!(message(&mut caller).await, term("{tag, 1}"));
}

/// The tag of a `multi_call` names its monitor only in later releases of OTP.
#[tokio::test]
async fn multi_call_is_served_or_lists_the_draining_node_as_bad() {
    let beam = Beam::start().await;
    let (slow, _starts) = Slow::new();
    slow.permits.add_permits(1);
    beam.node.start_server("slow", slow).await.unwrap();
    beam.node.drain(DEADLINE).await.unwrap();
    let result = beam.eval("GenServer.multi_call([rust], :slow, nil)").await;
    let expected = ["{[{'rust@127.0.0.1', 1}], []}", "{[], ['rust@127.0.0.1']}"];
    assert!(expected.map(term).contains(&result), "{result}");
}

#[tokio::test]
async fn abandoned_call_cancels_function() {
    let beam = Beam::start().await;
    let (slow, mut starts) = Slow::new();
    slow.export(&beam.node);
    beam.eval("Process.register(spawn(:rpc, :call, [rust, :slow, :run, []]), :caller)")
        .await;
    with_deadline(starts.recv()).await;
    beam.eval("Process.exit(Process.whereis(:caller), :kill)")
        .await;
    // This caller outlives its timeout.
    let timeout = "test = self()
        spawn(fn -> send(test, :rpc.call(rust, :slow, :run, [], 50)); Process.sleep(:infinity) end)
        receive do: (result -> result)";
    assert_eq!(beam.eval(timeout).await, term("{badrpc, timeout}"));
    // A cast has no caller, so it keeps running.
    beam.eval(":erpc.cast(rust, :slow, :run, [])").await;

    let only_the_cast = async {
        while beam
            .node
            .drain(Duration::from_millis(10))
            .await
            .unwrap_err()
            .running
            > 1
        {}
    };
    with_deadline(only_the_cast).await;
    slow.permits.add_permits(1);
    beam.node.drain(DEADLINE).await.unwrap();
    assert_eq!(slow.permits.available_permits(), 0);
}

#[tokio::test]
async fn blocking_function_overloads_only_itself() {
    const THREADS: usize = 448;
    let epmd = free_port();
    let mut config = config("b", epmd);
    config.limits.queued_calls = THREADS;
    let a = start("a", epmd).await;
    let b = Node::start(config).await.unwrap();
    let (started, mut starts) = mpsc::unbounded_channel();
    let lock = Arc::new(RwLock::new(()));
    let blocks = Arc::clone(&lock);
    b.export("work", "long", 0, move |_| {
        let _ = started.send(());
        drop(blocks.read());
        async { Ok(()) }
    });
    b.export("work", "short", 0, |_| async { Ok(()) });
    let call = |function| {
        let a = a.clone();
        async move {
            a.apply::<()>("b@127.0.0.1", "work", function, (), DEADLINE)
                .await
        }
    };

    let mut calls = JoinSet::new();
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (locked, is_locked) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let _guard = lock.write();
        locked.send(()).unwrap();
        let _ = released.recv();
    });
    is_locked.await.unwrap();
    (0..THREADS).for_each(|_| drop(calls.spawn(call("long"))));
    for _ in 0..THREADS {
        with_deadline(starts.recv()).await;
    }
    (0..=THREADS).for_each(|_| drop(calls.spawn(call("long"))));

    let error = calls.join_next().await.unwrap().unwrap().unwrap_err();
    assert!(matches!(error, RpcError::Error { .. }) && error.is_retryable());
    assert!(
        error.to_string().contains("work:long/0 is overloaded"),
        "{error}"
    );
    call("short").await.unwrap();
    drop(release);
    assert!(calls.join_all().await.iter().all(Result::is_ok));
}
