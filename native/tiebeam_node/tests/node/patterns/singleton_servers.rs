//! Singletons that run a server.

use tiebeam_node::{
    Answer, CallError, Flow, GenServer, Pid, Process, ReplyTo, SingletonError, Standby,
};

use super::*;

/// Records each request and replies with its pid. Exits on the request 0.
struct Recorder(History<u32>);

impl GenServer for Recorder {
    type Call = u32;
    type Cast = u32;
    type Reply = Pid;

    async fn handle_cast(&mut self, request: u32, _: &Process) -> Flow {
        tokio::time::sleep(Duration::from_millis(20)).await;
        self.0.lock().unwrap().push(request);
        Flow::Continue
    }

    async fn handle_call(&mut self, request: u32, _: &ReplyTo, process: &Process) -> Answer<Pid> {
        self.0.lock().unwrap().push(request);
        match request {
            0 => Answer::Stop(Term::atom("crashed")),
            _ => Answer::Reply(process.pid().clone()),
        }
    }
}

async fn calls_survive_failover(is_eventual: bool) {
    let cluster = TestCluster::start_with(3, |_, _| settings(LONG_SESSION)).await;
    let (caller, history) = (cluster.handle(0).singleton("db"), History::default());
    let early = caller.call::<_, Pid>(&9, Duration::from_millis(20)).await;
    assert!(matches!(early.unwrap_err(), SingletonError::Unavailable));
    // An eventual singleton briefly runs twice if two nodes find it free. So a standby joins only
    // once it sees the active node, and a node whose server has crashed stays in its cooldown.
    let start = |index: usize| {
        let mut singleton = cluster.handle(index).singleton("db").cooldown(DEADLINE * 2);
        if is_eventual {
            singleton = singleton.eventual().settle(Duration::ZERO);
        }
        let history = Arc::clone(&history);
        singleton
            .start_server(move |_| Recorder(Arc::clone(&history)))
            .unwrap()
    };
    let join = async |index: usize, active: &Standby| {
        let singleton = cluster.handle(index).singleton("db");
        let singleton = if is_eventual {
            singleton.eventual()
        } else {
            singleton
        };
        let holder = || singleton.active().filter(|it| it.pid == *active.pid());
        eventually("the active node", holder).await;
        start(index)
    };
    let crashing = start(1);
    let active = join(2, &crashing).await;
    let call = async |request: u32| caller.call::<_, Pid>(&request, DEADLINE).await;

    let crash = call(0).await;
    assert!(matches!(
        crash,
        Err(SingletonError::Call(CallError::Exit(_)))
    ));
    let first = call(1).await.unwrap();
    assert_eq!(first.node, NAMES[2]);
    crashing.stop().await;
    let standby = join(1, &active).await;
    cluster.node(2).drain(DEADLINE).await.unwrap();
    assert_eq!(call(2).await.unwrap(), first);
    let calls = async {
        let mut request = 3;
        while call(request).await.unwrap().node == first.node {
            request += 1;
        }
        request
    };
    let (last, ()) = tokio::join!(calls, active.stop());
    assert_eq!(*history.lock().unwrap(), Vec::from_iter(0..=last));
    assert_eq!(active.is_active(), None);
    eventually("the other is active", || standby.is_active()).await;
    cluster.kill_node(0).await;
    assert!(matches!(
        call(1).await,
        Err(SingletonError::Call(CallError::Send(_)))
    ));
}

#[tokio::test]
async fn calls_are_handled_once_across_failovers() {
    calls_survive_failover(false).await;
}

#[tokio::test]
async fn eventual_calls_are_handled_once_across_failovers() {
    calls_survive_failover(true).await;
}

#[tokio::test]
async fn supervised_child_serves_while_its_node_drains() {
    let cluster = TestCluster::start_with(2, |_, config| config.session(LONG_SESSION)).await;
    let [caller, owner] = [0, 1].map(|index| cluster.handle(index).dynamic_supervisor("db"));
    owner
        .factory("recorder", |_: u32| Recorder(History::default()))
        .start()
        .unwrap();
    let caller = caller.on_demand(tiebeam_node::ClusterChild::new("recorder", &0));
    let child: Pid = caller.call("x", &1, DEADLINE).await.unwrap();
    cluster.node(1).drain(DEADLINE).await.unwrap();
    assert_eq!(
        caller.call::<_, Pid>("x", &2, DEADLINE).await.unwrap(),
        child
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_server_handles_casts_that_outlast_its_grace() {
    let (node, cluster) = single_node().await;
    let singleton = cluster.singleton("slow").grace(Duration::from_secs(1));
    let history = History::default();
    let shared = Arc::clone(&history);
    let standby = singleton.start_server(move |_| Recorder(Arc::clone(&shared)));
    let server: Pid = singleton.call(&1, DEADLINE).await.unwrap();
    singleton.cast(&2, DEADLINE).await.unwrap();
    (3..=80).for_each(|number| node.cast(&server, &number).unwrap());
    with_deadline("the stop", standby.unwrap().stop()).await;
    assert_eq!(*history.lock().unwrap(), Vec::from_iter(1..=80));
    let late = singleton.cast(&81, Duration::from_millis(20)).await;
    assert!(matches!(late, Err(SingletonError::Unavailable)));
    node.stop().await;
}
