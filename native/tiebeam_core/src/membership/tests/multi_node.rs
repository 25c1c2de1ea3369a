//! Multi-node tests. `tiebeam_sim` has more, including mutation tests for each rule.

use super::net::Net;
use super::*;
use crate::{Command, Status};

#[test]
fn two_nodes_form_stable_cluster() {
    let mut net = Net::cluster(2, |config| config);
    net.run(60_000);
    assert_eq!(net.notices("n0@h"), [] as [&str; 0]);
    assert_eq!(net.notices("n1@h"), [] as [&str; 0]);
    let metrics = net.view("n0@h").metrics();
    assert!(
        metrics.probes > 200 && metrics.probes_failed == 0,
        "{metrics:?}"
    );
}

#[test]
fn frozen_node_is_evicted_and_rejoins() {
    let mut net = Net::cluster(5, |config| Config {
        evict: true,
        ..config
    });
    net.freeze("n4@h");
    net.run(4_000);
    for number in 0..4 {
        assert_eq!(
            net.notices(&Net::name(number)),
            ["suspect n4@h#1", "down n4@h#1"],
            "n{number}"
        );
    }
    assert_eq!(net.evictions.len(), 4, "{:?}", net.evictions);
    net.thaw("n4@h");
    net.run(12_000);
    for number in 0..5 {
        let members = net.members(&Net::name(number));
        assert!(
            members.iter().all(|member| member.status == Status::Alive),
            "n{number}: {members:?}"
        );
    }
}

#[test]
fn frozen_node_stays_contested_without_eviction() {
    let mut net = Net::cluster(5, |config| config);
    net.freeze("n4@h");
    net.run(10_000);
    assert_eq!(
        net.notices("n0@h"),
        ["suspect n4@h#1", "contested n4@h: eviction is disabled"]
    );
    net.disconnect(&name("n0@h"), &name("n4@h"));
    net.run(10);
    assert_eq!(net.notices("n0@h").last().unwrap(), "down n4@h#1");
}

#[test]
fn metadata_spreads_without_membership_events() {
    let mut net = Net::cluster(8, |config| config);
    net.command("n3@h", Command::SetMetadata(b"zone=1".to_vec()));
    net.run(1_000);
    for number in [0, 1, 2, 4, 5, 6, 7] {
        let member = net.member(&Net::name(number), "n3@h").unwrap();
        assert_eq!(*member.metadata, *b"zone=1", "n{number}");
        let notices = net.notices(&Net::name(number));
        assert!(
            notices
                .iter()
                .all(|notice| notice.starts_with("updated") || notice.starts_with("refreshed")),
            "{notices:?}"
        );
    }
}

#[test]
fn broadcast_reaches_current_and_late_members_once() {
    let mut net = Net::cluster(8, |config| config);
    net.loss = 200;
    net.command("n3@h", Command::Broadcast(b"hello".to_vec()));
    net.run(30_000);
    net.start(Net::config(8));
    net.run(10_000);
    for number in [0, 1, 2, 4, 5, 6, 7, 8] {
        let mut notices = net.notices(&Net::name(number));
        notices.retain(|notice| notice.starts_with("broadcast"));
        assert_eq!(notices, ["broadcast n3@h: hello"], "n{number}");
    }
    net.run(120_000);
    assert_eq!(
        net.notices("n0@h")
            .iter()
            .filter(|notice| notice.starts_with("broadcast"))
            .count(),
        1
    );
}

/// A node forwards its peers' broadcasts, but not back to their origin.
#[test]
fn two_node_broadcasts_quiesce() {
    let mut net = Net::cluster(2, |config| config);
    for (sender, receiver) in [("n0@h", "n1@h"), ("n1@h", "n0@h"), ("n0@h", "n1@h")] {
        net.notices.clear();
        for _ in 0..64 {
            net.command(sender, Command::Broadcast(b"hello".to_vec()));
        }
        net.run(10_000);
        assert_eq!(net.notices(receiver).len(), 64, "from {sender}");
    }
    for node in ["n0@h", "n1@h"] {
        assert_eq!(net.view(node).metrics().queued, 0);
    }
}

#[test]
fn plain_node_dies_and_rejoins() {
    let mut net = Net::cluster(4, |config| Config {
        evict: true,
        ..config
    });
    net.start_plain("p@h", &["n0@h", "n1@h", "n2@h", "n3@h"]);
    net.run(5_000);
    for number in 0..4 {
        assert_eq!(net.notices(&Net::name(number)), ["up p@h#0"], "n{number}");
    }
    net.notices.clear();
    net.freeze("p@h");
    net.run(4_000);
    for number in 0..4 {
        assert_eq!(
            net.notices(&Net::name(number)),
            ["suspect p@h#0", "down p@h#0"],
            "n{number}"
        );
    }
    net.thaw("p@h");
    net.notices.clear();
    net.run(12_000);
    for number in 0..4 {
        assert_eq!(net.notices(&Net::name(number)), ["up p@h#0"], "n{number}");
    }
}

/// The timing profile promises this. The tests with real nodes freeze one node of the same mesh,
/// but there the time also depends on the machine.
#[test]
fn freeze_is_detected_within_three_seconds() {
    for (seed, victim) in (0..100).flat_map(|seed| ["n1@h", "p@h"].map(|victim| (seed, victim))) {
        let mut net = Net::cluster(4, |config| Config {
            evict: true,
            seed: seed * 4 + config.seed,
            ..config
        });
        net.start_plain("p@h", &["n0@h", "n1@h", "n2@h", "n3@h"]);
        // The node freezes at any moment of a period.
        net.run(5_000 + seed * 7);
        net.notices.clear();
        let frozen = net.now / 1000;
        net.freeze(victim);
        net.run(3_000);
        let known: Vec<u64> = net
            .notices
            .iter()
            .filter(|(_, _, notice)| matches!(notice, Notice::Down(member) if member.node == name(victim)))
            .map(|(at, _, _)| at - frozen)
            .collect();
        let observers = if victim == "p@h" { 4 } else { 3 };
        assert_eq!(
            known.len(),
            observers,
            "{victim}, seed {seed}: {known:?} ms"
        );
    }
}

#[test]
fn full_restart_converges_without_false_deaths() {
    let mut net = Net::cluster(16, |config| config);
    for number in 0..16 {
        net.kill(&Net::name(number));
        net.start(Config {
            creation: 2,
            ..Net::config(number)
        });
        net.run(200);
    }
    net.run(10_000);
    for number in 0..16 {
        let members = net.members(&Net::name(number));
        let recovered = |member: &Member| member.status == Status::Alive && member.creation == 2;
        assert!(
            members.len() == 16 && members.iter().all(recovered),
            "n{number}: {members:?}"
        );
    }
    let dead = |notice: &Notice| matches!(notice, Notice::Down(member) if member.creation == 2);
    assert!(!net.notices.iter().any(|(_, _, notice)| dead(notice)));
}

#[test]
fn even_partition_heals_without_evictions() {
    let mut net = Net::cluster(8, |config| Config {
        evict: true,
        ..config
    });
    for (a, b) in (0..4).flat_map(|a| (4..8).map(move |b| (a, b))) {
        net.cut(&Net::name(a), &Net::name(b));
        net.cut(&Net::name(b), &Net::name(a));
    }
    net.run(30_000);
    assert_eq!(net.evictions, []);
    for number in 0..8 {
        assert!(net.view(&Net::name(number)).health().minority, "n{number}");
    }
    net.heal();
    net.run(5_000);
    for number in 0..8 {
        let members = net.members(&Net::name(number));
        assert!(
            members.iter().all(|member| member.status == Status::Alive),
            "n{number}: {members:?}"
        );
        assert!(!net.view(&Net::name(number)).health().minority);
    }
}

/// A partition separates three of five members and a plain node from the other two. The first
/// guardian may be one of those two, and be detected a second after the other. Another guardian
/// must then notify the plain node of the first death.
#[test]
fn majority_plain_node_disconnects_from_minority() {
    for (seed, one, other) in (0..20).flat_map(|seed| {
        let pairs = (0..5).flat_map(|one| (0..one).map(move |other| (one, other)));
        pairs.map(move |(one, other)| (seed, one, other))
    }) {
        let mut net = Net::cluster(5, |config| Config {
            evict: true,
            seed: seed * 5 + config.seed,
            ..config
        });
        let all: Vec<String> = (0..5).map(Net::name).collect();
        net.start_plain("p@h", &all.iter().map(String::as_str).collect::<Vec<_>>());
        net.run(5_000);
        let (smaller, mut larger): (Vec<&str>, Vec<&str>) = all
            .iter()
            .map(String::as_str)
            .partition(|node| [Net::name(one), Net::name(other)].contains(&(*node).into()));
        larger.push("p@h");
        for (local, remote) in larger
            .iter()
            .flat_map(|local| smaller.iter().map(move |remote| (local, remote)))
        {
            net.cut(local, remote);
            net.cut(remote, local);
        }
        net.run(10_000);
        let mut connected = net.connected("p@h");
        connected.push("p@h".into());
        assert_eq!(connected, larger, "seed {seed}, without {smaller:?}");
    }
}

#[test]
fn plain_node_survives_one_cut_link() {
    let mut net = Net::cluster(4, |config| Config {
        evict: true,
        ..config
    });
    net.start_plain("p@h", &["n0@h", "n1@h", "n2@h", "n3@h"]);
    net.run(5_000);
    net.notices.clear();
    for number in 0..4 {
        let other = Net::name(number);
        net.cut("p@h", &other);
        net.disconnect(&name("p@h"), &name(&other));
        net.run(10_000);
        net.heal();
        net.run(15_000);
    }
    let down = |notice: &Notice| matches!(notice, Notice::Down(_));
    assert!(
        !net.notices.iter().any(|(_, _, notice)| down(notice)),
        "{:?}",
        net.notices("n0@h")
    );
}

#[test]
fn equal_tables_cost_one_small_message() {
    let mut net = Net::cluster(6, |config| config);
    net.run(30_000);
    let before: Vec<Metrics> = (0..6)
        .map(|number| net.view(&Net::name(number)).metrics())
        .collect();
    net.run(120_000);
    for (number, before) in before.iter().enumerate() {
        let after = net.view(&Net::name(number as u64)).metrics();
        let syncs = after.syncs - before.syncs;
        let probes = after.probes - before.probes;
        assert!((8..=18).contains(&syncs), "{syncs}");
        let bytes = after.sent_bytes - before.sent_bytes;
        assert!(
            bytes < 200 * syncs + 100 * probes,
            "{bytes} bytes, {syncs} syncs, {probes} probes"
        );
        assert!(after.syncs_equal > before.syncs_equal);
    }
}

#[test]
fn plain_node_survives_unreachable_guardians() {
    let mut net = Net::cluster(8, |config| Config {
        evict: true,
        ..config
    });
    let all: Vec<String> = (0..8).map(Net::name).collect();
    net.start_plain("p@h", &all.iter().map(String::as_str).collect::<Vec<_>>());
    net.run(5_000);
    net.notices.clear();
    let guardians = net.guardians("n0@h", "p@h");
    assert_eq!(guardians.len(), 3);
    for guardian in &guardians {
        net.cut("p@h", guardian.as_str());
        net.disconnect(&name("p@h"), guardian);
    }
    net.run(60_000);
    let down = |notice: &Notice| matches!(notice, Notice::Down(_));
    assert!(!net.notices.iter().any(|(_, _, notice)| down(notice)));
    let suspected = net
        .notices("n0@h")
        .iter()
        .filter(|notice| notice.starts_with("suspect"))
        .count();
    assert!(suspected < 30, "{suspected} times in a minute");
}
