//! Requests that are routed to the process that sends them.

use std::sync::OnceLock;

use tiebeam_node::{
    Answer, CallError, ClusterChild, ClusterChildError, Flow, GenServer, PoolError, PoolSettings,
    Process, ReleaseReason, ReplyTo, Ring, RingError, RingHandler, Route, RouteError,
    SingletonError, WorkerPool,
};

use super::*;

const ADD: &str = "add";

/// Counts `add` requests. Any other request names the way in which it sends one to itself.
#[derive(Clone)]
struct Counter {
    cluster: ClusterHandle,
    workers: Arc<OnceLock<WorkerPool>>,
    count: u32,
}

impl Counter {
    /// Returns whether the request was refused as a call to this process.
    async fn send(&self, way: &str) -> bool {
        let (cluster, error) = (&self.cluster, CallError::CallingSelf);
        let (pool, supervisor) = (cluster.pool("pool"), cluster.dynamic_supervisor("children"));
        let actual = match way {
            "child" => match supervisor.call::<_, Reply>(1, ADD, DEADLINE).await {
                Err(ClusterChildError::Call(error)) => error,
                _ => return false,
            },
            "singleton" => match cluster
                .singleton("one")
                .call::<_, Reply>(ADD, DEADLINE)
                .await
            {
                Err(SingletonError::Call(error)) => error,
                _ => return false,
            },
            "pool" => match pool.call::<_, Reply>(Route::Any, ADD, DEADLINE).await {
                Err(RouteError::Call(error)) => error,
                _ => return false,
            },
            "all" => match pool
                .call_all::<_, Reply>(ADD, DEADLINE)
                .await
                .unwrap()
                .pop()
            {
                Some((_, Err(error))) => error,
                _ => return false,
            },
            "workers" => match self
                .workers
                .get()
                .unwrap()
                .call::<_, Reply>(ADD, DEADLINE)
                .await
            {
                Err(PoolError::Call(error)) => error,
                _ => return false,
            },
            _cast => return supervisor.cast(1, &(), DEADLINE).await.is_err(),
        };
        actual.to_string() == error.to_string()
    }
}

/// Whether the request to itself was refused, and the count.
type Reply = (bool, u32);

impl GenServer for Counter {
    type Call = String;
    type Cast = ();
    type Reply = Reply;

    async fn handle_call(&mut self, way: String, _: &ReplyTo, _: &Process) -> Answer<Reply> {
        self.count += u32::from(way == ADD);
        Answer::Reply((way != ADD && self.send(&way).await, self.count))
    }

    async fn handle_cast(&mut self, (): (), _: &Process) -> Flow {
        self.count += 1;
        Flow::Continue
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn server_cannot_call_itself_but_can_cast() {
    let (node, cluster) = single_node().await;
    let counter = Counter {
        cluster: cluster.clone(),
        workers: Arc::default(),
        count: 0,
    };
    let [child, one, worker, local] = [(); 4].map(|()| counter.clone());
    let supervisor = cluster.dynamic_supervisor("children");
    let supervisor = supervisor.factory("counter", move |(): ()| child.clone());
    let (singleton, pool) = (cluster.singleton("one"), cluster.pool("pool"));
    let workers = WorkerPool::new(PoolSettings::new(1), move || local.clone());
    supervisor.start().unwrap();
    singleton.start_server(move |_| one.clone()).unwrap();
    pool.start(move |_| worker.clone()).unwrap();
    let workers = counter.workers.get_or_init(|| workers);
    workers.start(&node).await.unwrap();
    let supervisor = supervisor.on_demand(ClusterChild::new("counter", &()));
    let call = async |way: &str, request: &str| -> Reply {
        match way {
            "child" => supervisor.call(1, request, DEADLINE).await.unwrap(),
            "singleton" => singleton.call(request, DEADLINE).await.unwrap(),
            "workers" => workers.call(request, DEADLINE).await.unwrap(),
            _ => pool.call(Route::Any, request, DEADLINE).await.unwrap(),
        }
    };

    for way in ["child", "singleton", "pool", "all", "workers"] {
        let (_, before) = call(way, ADD).await;
        assert_eq!(call(way, way).await, (true, before), "{way}");
        assert_eq!(call(way, ADD).await, (false, before + 1), "{way}");
    }
    assert_eq!(call("child", "cast").await, (false, 2));
    assert_eq!(call("child", ADD).await, (false, 4));
    node.stop().await;
}

/// Calls its only partition from each callback, and records the outcomes.
struct Reentrant(Ring, History<&'static str>);

impl Reentrant {
    async fn call(&self) {
        let outcome = match self.0.call::<_, ()>("key", &false, DEADLINE).await {
            Ok(()) => "handled",
            Err(RingError::Call(CallError::CallingSelf)) => "refused",
            Err(error) => panic!("{error}"),
        };
        self.1.lock().unwrap().push(outcome);
    }
}

impl RingHandler for Reentrant {
    type Call = bool;
    type Reply = ();

    async fn on_own(&self, _: u32, _: Token) -> Result<(), Term> {
        self.call().await;
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {
        self.call().await;
    }

    async fn handle_call(&self, _: u32, _: Term, is_outer: bool) {
        match is_outer {
            true => Box::pin(self.call()).await,
            false => self.1.lock().unwrap().push("inner"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_can_call_itself_only_while_it_serves() {
    let (node, cluster) = single_node().await;
    let (ring, history) = (cluster.ring("ring", 1), History::default());
    let handler = Reentrant(ring.clone(), Arc::clone(&history));
    let member = ring.start(handler).unwrap();
    ring.call::<_, ()>("key", &true, DEADLINE).await.unwrap();
    member.drain().await;
    let expected = ["refused", "inner", "handled", "refused"];
    assert_eq!(*history.lock().unwrap(), expected);
    node.stop().await;
}
