//! A node of a build before release 0.3.0 is refused, and no Raft group starts beside it.

use alloc::string::ToString;

use super::super::{BootstrapRecord, Readiness, Voters};
use super::net::{Net, Recorded, named_voters, node};
use super::stray::{send, stray};
use crate::notice::Notice;
use crate::raft::group::protocol::message::{Details, Message};
use crate::raft::{Configuration, MemberId};

fn warnings(net: &Net, name: char) -> usize {
    let is_warning = |output: &&Recorded| match output {
        Recorded::Notice(Notice::Ignored { why, .. }) => why.to_string().contains("to 0.3.0 first"),
        _ => false,
    };
    net.outputs(name).filter(is_warning).count()
}

fn announcement_of(release: u8) -> Message {
    let mut announce = stray(7, Details::default());
    announce.details.release = release;
    Message::Announce(announce)
}

#[test]
fn only_releases_before_the_last_are_refused() {
    for (release, refusals) in [(0, 1), (1, 1), (2, 0), (3, 0), (4, 0)] {
        let mut net = Net::new(1);
        net.start('a', Voters::Expect(2));
        send(&mut net, 'x', 'a', announcement_of(release));
        assert_eq!(warnings(&net, 'a'), refusals, "{release}");
    }
}

#[test]
fn no_group_is_bootstrapped_while_such_a_node_is_connected() {
    for voters in [Voters::Expect(2), named_voters("ab")] {
        for (beside, announcement) in [('a', Message::ShortAnnounce), ('b', announcement_of(1))] {
            let mut net = Net::new(1);
            net.start('a', voters.clone());
            net.start('b', voters.clone());
            for _ in 0..40 {
                send(&mut net, 'x', beside, announcement.clone());
                net.pass(5_000);
            }
            for name in ['a', 'b'] {
                assert_eq!(net.group(name).readiness(), Readiness::Founding);
            }
            assert_eq!(warnings(&net, beside), 1);
            let reason = net.group(beside).unavailable_reason().unwrap();
            assert!(reason.starts_with("x@h runs a build"), "{reason}");

            net.with_group(beside, |group, now| group.down(now, &node('x')));
            assert!(net.group(beside).lost_log_holders().eq([&node('x')]));
            net.until("there is a leader", Net::leader);
        }
    }
}

#[test]
fn messages_of_such_a_node_are_ignored() {
    let mut net = Net::new(1);
    net.start('a', named_voters("ab"));
    net.start('b', named_voters("ab"));
    net.crash('a');
    let members = [(MemberId(7), 'a'), (net.group('b').cx.member, 'b')];
    let configuration = Configuration::new(members.map(|it| it.0), []).unwrap();
    let record = BootstrapRecord {
        group: 7,
        configuration: configuration.on_nodes(members.map(|it| (it.0, node(it.1)))),
        agreed: true,
    };
    send(&mut net, 'a', 'b', Message::ShortAnnounce);
    assert_eq!(warnings(&net, 'b'), 1);
    net.seen.clear();
    // An agreed record is no valid request, which a node that reads it reports.
    send(&mut net, 'a', 'b', Message::Prepare(record));
    assert!(!(net.outputs('b')).any(|output| matches!(output, Recorded::Notice(_))));
}
