//! Code that uses the former public names still compiles.
#![allow(deprecated)]

use std::time::Duration;

use tiebeam_node::discovery::{Discovering, DiscoveryHandle};
use tiebeam_node::{
    Backoff, ClusterHandle, ClusterPool, DecodeError, Gone, Misfit, Node, Pauses, Process,
    RaftMemberStatus, Random, RemovalReason, RetryPolicy, Ring, Standing,
};

#[test]
fn former_names_resolve() {
    use tiebeam_node::Misfit::Version;

    let _: fn(Misfit) -> DecodeError = |error| error;
    let _: fn(Gone) -> RemovalReason = |reason| reason;
    let _: fn(Standing) -> RaftMemberStatus = |status| status;
    let _: fn(Discovering) -> DiscoveryHandle = |handle| handle;
    let _ = (Ring::handover, ClusterPool::handover);
    let _ = (ClusterHandle::has_ended, Node::wait_for_end, Version);
    let _ = Process::answer_beside::<(), std::future::Ready<()>>;
}

#[test]
fn former_backoff_methods_return_same_delays() {
    let random = || Random::from_seed(1);
    let backoff = Backoff::exponential(Duration::from_millis(100), Duration::from_secs(1));
    let mut former: Pauses = backoff.pauses(random());
    assert_eq!(former.next_pause(), backoff.delays(random()).next_delay());
    assert_eq!(backoff.longest(), backoff.max_delay());

    let policy = RetryPolicy::aggressive();
    assert!(policy.pauses(random()).eq(policy.delays(random())));
}
