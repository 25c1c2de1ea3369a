//! The rows of the table on `Member::must_yield`. The other Raft group exists only as the
//! announcement of its node `x`.

use super::super::{BootstrapRecord, Phase, Voters};
use super::net::{Net, Recorded, done, followers, node, put};
use super::stray::{announce, announcement, stray};
use crate::diagnostic::Diagnostic;
use crate::raft::engine::entry::MemberId;
use crate::raft::group::protocol::message::{Activity, Details, Rank};

use Data::{Children, Keys, Nothing};
use Outcome::{Prevails, Stays, Stranded, Yields};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Yields,
    Prevails,
    Stays,
    Stranded,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Data {
    Nothing,
    Children,
    Keys,
}

/// An age that is below that of the tested group, and one that is above.
const YOUNGER: u64 = 0;
const OLDER: u64 = u64::MAX;

/// The voters `a`, `b` and `c`, the learner `d`, and the node among them that is tested.
struct Meeting {
    net: Net,
    subject: char,
    record: BootstrapRecord,
    /// The ID of the other group.
    other: u64,
}

impl Meeting {
    /// Tests the leader of the group that decides.
    fn leader(data: Data) -> Self {
        Self::on(Net::new(1), data)
    }

    fn on(mut net: Net, data: Data) -> Self {
        for names in ["abc", "d"] {
            (names.chars()).for_each(|name| net.start(name, Voters::Expect(3)));
            net.until("all are ready", |net| {
                names.chars().all(|name| net.is_ready(name)).then_some(())
            });
        }
        let subject = net.until("there is a leader", Net::leader);
        let key = match data {
            Nothing => "tiebeam/other",
            Children => "tiebeam/child/game",
            Keys => "order",
        };
        net.pass(1_000);
        done(net.call(subject, put(key, "")));
        net.pass(1_000);
        let record = net.group(subject).state.record().unwrap().clone();
        Self {
            other: record.group + 1,
            net,
            subject,
            record,
        }
    }

    fn follower(mut self) -> Self {
        self.subject = followers(self.subject)[0];
        self
    }

    /// Crashes all other nodes.
    fn leaderless(mut self) -> Self {
        let others = "abcd".chars().filter(|name| *name != self.subject);
        others.for_each(|name| self.net.crash(name));
        self.net.pass(5_000);
        self
    }

    /// Lets a node of this group announce that it has yielded: the learner, or one never admitted.
    fn with_yielded_peer(mut self, is_member: bool, had_leader: bool) -> Self {
        let (name, member) = match is_member {
            true => ('d', self.net.group('d').cx.member),
            false => ('e', MemberId(5)),
        };
        self.net.crash('d');
        let mut details = leader_of(Nothing, YOUNGER, 3);
        details.activity = Activity::Yielded;
        details.rank.has_leader = had_leader;
        let yielded = announcement(member, self.record.clone(), details);
        announce(&mut self.net, name, self.subject, yielded);
        self
    }

    /// Lets `x` announce these details, and returns the outcome after 12 s.
    fn meet(mut self, details: Details) -> Outcome {
        let rival = stray(self.other, details);
        announce(&mut self.net, 'x', self.subject, rival);
        self.net.pass(12_000);
        let logged = self.net.outputs(self.subject).find_map(|it| match it {
            Recorded::Log(Diagnostic::GroupYielded { .. }) => Some(Yields),
            Recorded::Log(Diagnostic::GroupStranded(_)) => Some(Stranded),
            _ => None,
        });
        let me = self.net.group(self.subject).state.member();
        let prevails = me.is_some_and(|me| me.conflict.has_defeated(Some(self.other)));
        logged.unwrap_or(if prevails { Prevails } else { Stays })
    }
}

fn leader_of(data: Data, age: u64, voters: u8) -> Details {
    Details {
        has_log: true,
        activity: Activity::Leading,
        rank: Rank {
            has_keys: data == Keys,
            has_leader: true,
            age,
        },
        has_children: data == Children,
        voters,
        ..Details::default()
    }
}

fn weak_leader() -> Details {
    leader_of(Nothing, YOUNGER, 1)
}

fn strong_leader() -> Details {
    leader_of(Keys, OLDER, 5)
}

#[test]
fn row_1_decision_of_a_rival_is_final() {
    let prevails = Details {
        prevails: true,
        ..weak_leader()
    };
    assert_eq!(Meeting::leader(Keys).follower().meet(prevails), Yields);
}

#[test]
fn rows_2_to_4_node_follows_a_peer_that_speaks_for_its_data() {
    for (data, is_member, had_leader, outcome) in [
        (Nothing, false, false, Yields),
        (Keys, true, false, Yields),
        (Keys, false, true, Stays),
        (Children, true, true, Yields),
        (Children, true, false, Stays),
        (Children, false, true, Stays),
    ] {
        let meeting = Meeting::leader(data).follower();
        let meeting = meeting.with_yielded_peer(is_member, had_leader);
        let context = (data, is_member, had_leader);
        assert_eq!(meeting.meet(weak_leader()), outcome, "{context:?}");
    }
}

#[test]
fn rows_5_to_7_leaderless_node_keeps_keys_and_children_that_would_prevail() {
    for (data, rival, outcome) in [
        (Keys, strong_leader(), Stranded),
        (Children, weak_leader(), Stranded),
        (Children, leader_of(Children, YOUNGER, 5), Stranded),
        (Children, leader_of(Children, OLDER, 1), Yields),
        (Children, leader_of(Keys, YOUNGER, 5), Yields),
        (Nothing, weak_leader(), Yields),
    ] {
        let meeting = Meeting::leader(data).leaderless();
        assert_eq!(meeting.meet(rival.clone()), outcome, "{data:?}, {rival:?}");
    }
}

#[test]
fn rows_5_to_7_node_without_a_disk_keeps_only_keys() {
    for (data, outcome) in [(Keys, Stranded), (Children, Yields)] {
        let mut net = Net::new(1);
        net.diskless.extend("abcd".chars());
        let meeting = Meeting::on(net, data).leaderless();
        assert_eq!(meeting.meet(weak_leader()), outcome, "{data:?}");
    }
}

#[test]
fn rows_5_to_7_node_that_has_left_keeps_only_keys() {
    for (data, has_left, outcome) in [
        (Keys, true, Stranded),
        (Children, true, Yields),
        (Children, false, Stranded),
    ] {
        let mut meeting = Meeting::leader(data);
        meeting.subject = 'd';
        match has_left {
            true => meeting.net.stop('d'),
            false => meeting.net.crash('d'),
        }
        let mut meeting = meeting.leaderless();
        meeting.net.restart('d');
        assert_eq!(meeting.meet(weak_leader()), outcome, "{data:?}, {has_left}");
    }
}

#[test]
fn row_8_follower_leaves_the_decision_to_its_leader() {
    let meeting = Meeting::leader(Nothing).follower();
    assert_eq!(meeting.meet(strong_leader()), Stays);
}

#[test]
fn row_9_only_two_ranked_leaders_compare_and_the_lower_id_decides() {
    let mut following = strong_leader();
    following.activity = Activity::Following;
    let mut unranked = strong_leader();
    unranked.rank = Rank::default();
    for rival in [following, unranked] {
        assert_eq!(Meeting::leader(Nothing).meet(rival), Stays);
    }
    for rival in [weak_leader(), strong_leader()] {
        let mut meeting = Meeting::leader(Children);
        meeting.other = meeting.record.group - 1;
        assert_eq!(meeting.meet(rival), Stays);
    }
}

#[test]
fn rows_10_and_11_data_outranks_age_and_children_do_not_outrank_more_voters_with_keys() {
    for (data, rival, age, voters, outcome) in [
        (Nothing, Nothing, OLDER, 1, Yields),
        (Nothing, Nothing, YOUNGER, 5, Prevails),
        (Nothing, Children, YOUNGER, 1, Yields),
        (Nothing, Keys, YOUNGER, 1, Yields),
        (Children, Nothing, OLDER, 5, Prevails),
        (Children, Children, OLDER, 1, Yields),
        (Children, Children, YOUNGER, 5, Prevails),
        (Children, Keys, OLDER, 1, Yields),
        (Children, Keys, YOUNGER, 3, Prevails),
        (Children, Keys, YOUNGER, 5, Yields),
        (Keys, Nothing, OLDER, 5, Prevails),
        (Keys, Children, OLDER, 1, Prevails),
        (Keys, Children, OLDER, 3, Yields),
        (Keys, Children, YOUNGER, 5, Prevails),
        (Keys, Keys, OLDER, 1, Yields),
        (Keys, Keys, YOUNGER, 5, Prevails),
    ] {
        let details = leader_of(rival, age, voters);
        let context = (data, rival, age, voters);
        assert_eq!(Meeting::leader(data).meet(details), outcome, "{context:?}");
    }
}

#[test]
fn row_10_leader_that_withdraws_its_decision_waits_for_the_news_of_the_other_group() {
    for has_other_yielded in [false, true] {
        let mut meeting = Meeting::leader(Children);
        let mut overtaking = strong_leader();
        overtaking.is_stranger = true;
        for details in [weak_leader(), overtaking, strong_leader()] {
            let rival = stray(meeting.other, details);
            announce(&mut meeting.net, 'x', meeting.subject, rival);
            meeting.net.pass(1_000);
        }
        assert!(meeting.net.group(meeting.subject).state.member().is_some());
        let (activity, outcome) = match has_other_yielded {
            true => (Activity::Yielded, Stays),
            false => (Activity::Leading, Yields),
        };
        let mut latest = strong_leader();
        latest.activity = activity;
        assert_eq!(meeting.meet(latest), outcome);
    }
}

#[test]
fn row_12_no_group_loses_to_a_stranger_or_to_a_leader_that_shuts_down() {
    let mut stopping = strong_leader();
    stopping.phase = Phase::Stopping;
    assert_eq!(Meeting::leader(Nothing).meet(stopping), Stays);

    let mut meeting = Meeting::leader(Nothing);
    (meeting.net).with_group(meeting.subject, |group, _| {
        group.set_listed(Some("abcd".chars().map(node).collect()), true);
    });
    assert_eq!(meeting.meet(strong_leader()), Stays);

    let mut meeting = Meeting::leader(Keys);
    (meeting.net).with_group(meeting.subject, |group, now| {
        group.cx.phase = (Phase::Stopping, now);
    });
    assert_eq!(meeting.meet(weak_leader()), Stays);
}
