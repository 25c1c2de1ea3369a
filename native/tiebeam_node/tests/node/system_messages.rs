//! Requests of OTP's `sys` module to the processes that are not servers.

use std::time::Duration;

use tiebeam_node::gen_stage::Producer;
use tiebeam_node::testing::TestCluster;
use tiebeam_node::{Pid, Term};

#[tokio::test(flavor = "multi_thread")]
async fn every_service_refuses_system_messages() {
    let cluster = TestCluster::start(1).await;
    let node = cluster.node(0);
    let _pubsub = node.phoenix_pubsub("Elixir.MyApp.PubSub").unwrap();
    let producer: Producer<u32> = node.gen_stage_producer("events", 1).unwrap();
    let names = [
        "tiebeam",
        "rex",
        "global_name_server",
        "net_kernel",
        "user",
        "logger",
        "pg",
        "Elixir.MyApp.PubSub.Adapter",
    ];
    node.pg().unwrap();
    let named = names.map(|name| node.whereis(name).expect(name));
    let pids: Vec<Pid> = named.into_iter().chain([producer.pid().clone()]).collect();

    let mut caller = node.spawn_anonymous().unwrap();
    for pid in pids {
        let from = Term::tuple([Term::from(caller.pid()), Term::atom("tag")]);
        let request = Term::tuple([Term::atom("system"), from, Term::atom("suspend")]);
        caller.send(&pid, request).unwrap();
        let reply: Term = caller.receive(Duration::from_secs(60)).await.unwrap();
        let expected = "{tag,{error,{unknown_system_msg,suspend}}}";
        assert_eq!(reply.to_string(), expected, "{pid:?}");
    }
}
