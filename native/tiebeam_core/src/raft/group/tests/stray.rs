//! Announcements of nodes that the simulated network does not run, such as the stray node `x`.

use super::super::{BootstrapRecord, number_of};
use super::net::{Net, node};
use crate::raft::engine::configuration::Configuration;
use crate::raft::engine::entry::MemberId;
use crate::raft::group::api::position::Revision;
use crate::raft::group::protocol::codec::encode;
use crate::raft::group::protocol::message::{
    Activity, Announce, Details, Envelope, Message, RELEASE, Tokens,
};

/// The announcement of `x`, which has bootstrapped `group` alone.
pub(super) fn stray(group: u64, details: Details) -> Announce {
    let member = MemberId(7);
    let configuration = Configuration::new([member], []).unwrap();
    let record = BootstrapRecord {
        group,
        configuration: configuration.on_nodes([(member, node('x'))]),
        agreed: true,
    };
    announcement(member, record, details)
}

pub(super) fn announcement(
    member: MemberId,
    record: BootstrapRecord,
    details: Details,
) -> Announce {
    Announce {
        member,
        record: Some(record),
        expects: 3,
        acknowledged: true,
        details: Details {
            release: RELEASE,
            ..details
        },
    }
}

pub(super) fn announce(net: &mut Net, from: char, to: char, announce: Announce) {
    send(net, from, to, Message::Announce(announce));
}

pub(super) fn send(net: &mut Net, from: char, to: char, message: Message) {
    let cluster = number_of("test");
    let bytes = encode(&Envelope { cluster, message });
    net.with_group(to, |group, now| group.received(now, &node(from), &bytes));
}

/// Lets `x` announce that it has yielded after issuing `token`, and disconnect immediately.
pub(super) fn announce_yield(net: &mut Net, to: char, token: u64) {
    let details = Details {
        activity: Activity::Yielded,
        former_tokens: Tokens {
            revision: Revision(token),
            term: token,
        },
        ..Details::default()
    };
    announce(net, 'x', to, stray(7, details));
    net.with_group(to, |group, now| group.down(now, &node('x')));
}
