//! Voter administration in a cluster of CLI nodes.

use super::{Directory, Host, assert_fails, await_leader, stdout, succeeds};

#[test]
fn extended_operator_ends_the_wait_for_a_seed_that_never_starts() {
    let (host, directory) = (Host::new(), Directory::new());
    let [a, b, gone] = ["a@127.0.0.1", "b@127.0.0.1", "gone@127.0.0.1"];
    let _nodes = [a, b].map(|name| {
        let data = directory.0.join(name);
        let mut args = vec!["--expect", "1..3", "--data-dir", data.to_str().unwrap()];
        args.extend(["--join", a, "--join", gone]);
        host.node(name, &args)
    });
    let put = host.tiebeam(&["kv", a, "put", "k", "v", "--cookie", "secret"]);
    assert_fails(&put, &[a]);

    succeeds(&host, &["voters", b, "--force-new-cluster"]);
    await_leader(&host, a, None);
    succeeds(&host, &["kv", a, "put", "k", "v"]);
}

#[test]
fn operator_changes_voters_and_recovers_quorum() {
    let host = Host::new();
    // Serves epmd, and outlives the others.
    let _epmd = host.node("epmd@127.0.0.1", &["--no-cluster"]);
    let [a, b, c] = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];
    let start = |name| {
        let voters = "a@127.0.0.1,b@127.0.0.1";
        host.node(name, &["--voters", voters, "--join", a, "--join", b])
    };
    let (_a, _b, lost) = (start(a), start(b), start(c));
    await_leader(&host, c, None);
    succeeds(&host, &["kv", a, "put", "k", "v"]);

    // A learner replaces a voter.
    succeeds(&host, &["voters", c, "--add", c]);
    succeeds(&host, &["voters", c, "--remove", b]);
    let listing = succeeds(&host, &["voters", a, "--json"]);
    let listing: serde_json::Value = serde_json::from_str(stdout(&listing)).unwrap();
    let votes = |node: &str| {
        let mut rows = listing.as_array().unwrap().iter();
        rows.find(|row| row["node"] == node).unwrap()["voter"].clone()
    };
    assert_eq!([a, b, c].map(votes), [true, false, true], "{listing}");
    let unknown_node = "epmd@127.0.0.1";
    let add = ["voters", a, "--add", unknown_node, "--cookie", "secret"];
    assert_fails(
        &host.tiebeam(&add),
        &[unknown_node, "is not in the Raft group"],
    );

    let force = ["voters", a, "--force-new-cluster", "--cookie", "secret"];
    assert_fails(&host.tiebeam(&force), &["still hears a Raft leader"]);
    succeeds(&host, &["voters", b, "--advance-tokens"]);

    // Half of the voters are permanently lost. The survivor's data is readable locally, and seeds
    // the new Raft group.
    drop(lost);
    let local = succeeds(&host, &["kv", a, "get", "k", "--local"]);
    assert_eq!(stdout(&local), "v");
    succeeds(&host, &["voters", a, "--force-new-cluster"]);
    await_leader(&host, b, Some(c));
    succeeds(&host, &["kv", b, "put", "k", "w"]);
}
