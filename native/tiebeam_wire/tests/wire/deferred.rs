//! Large requests and replies that stay encoded must be indistinguishable from their trees.

use std::panic::{RefUnwindSafe, UnwindSafe};

use proptest::prelude::*;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Serialize, Serializer};
use tiebeam_wire::control::Control;
use tiebeam_wire::flags::Flags;
use tiebeam_wire::frame::{Frame, FrameDecoder, FrameEncoder, FrameError, FrameLimits};
use tiebeam_wire::value::{from_term, to_outgoing_term, to_term};
use tiebeam_wire::{Atom, Binary, Opaque, Term};

use crate::signals::{encode, pid, random, reference};
use crate::support::{any_term, contains};

fn term(text: &str) -> Term {
    Term::parse(text).unwrap()
}

fn to_server() -> Control {
    Control::RegSend {
        from: pid("a@h", 1),
        name: Atom::of("server"),
    }
}

/// A call whose tag makes it large, whatever its request.
fn call(request: Term) -> Term {
    let from = Term::tuple([pid("a@h", 1).into(), Term::binary([7; 512])]);
    Term::tuple([Term::atom("$gen_call"), from, request])
}

fn packets(control: &Control, message: &Term) -> Vec<u8> {
    let mut encoder = FrameEncoder::new(Flags::OFFERED);
    encode(&mut encoder, control, Some(message))
}

fn receive(packets: &[u8], defers: bool) -> Result<Term, FrameError> {
    let mut decoder = FrameDecoder::new(Flags::OFFERED, FrameLimits::default());
    decoder.push(packets);
    match decoder.next_deferring(&|_| defers)? {
        Some(Frame::Message { payload, .. }) => Ok(payload.unwrap()),
        other => panic!("{other:?}"),
    }
}

/// Sends a message, checks that it stands for its tree, and returns whether a part was deferred.
fn is_deferred(control: &Control, message: &Term) -> bool {
    let packets = packets(control, message);
    let mut received = receive(&packets, true).unwrap();
    let is_deferred = contains(&received, &Term::is_deferred);
    received.decode_deferred();
    assert_eq!(received, receive(&packets, false).unwrap());
    is_deferred
}

/// A request as a typed server gets it from another node.
pub(crate) fn received(request: &Term) -> Term {
    let packets = packets(&to_server(), &call(request.clone()));
    receive(&packets, true).unwrap().as_tuple().unwrap()[2].clone()
}

fn products(count: usize) -> Term {
    let product = "#{'__struct__' => 'Elixir.Product', id => 1, name => <<\"tea\">>, tags => [1]}";
    Term::List(vec![term(product); count])
}

#[test]
fn requests_are_deferred_inside_their_envelopes() {
    let envelope = |tag, inner| Term::tuple([Term::atom(tag), 1.into(), 2.into(), inner]);
    let cast = |request| Term::tuple([Term::atom("$gen_cast"), request]);
    for count in [30, 10_000] {
        let versioned = || envelope("$tiebeam_message", products(count));
        for message in [
            call(products(count)),
            cast(products(count)),
            call(versioned()),
            call(envelope("$tiebeam_call", versioned())),
            call(envelope("$tiebeam_cast", products(count))),
            call(envelope("ring_call", products(count))),
            cast(envelope("ring_cast", versioned())),
        ] {
            assert!(is_deferred(&to_server(), &message));
            let received = receive(&packets(&to_server(), &message), true).unwrap();
            let mut content = &received;
            while let Some([.., last]) = content.as_tuple() {
                content = last;
            }
            assert_eq!(from_term(content), Ok(products(count)));
        }
    }
}

/// Returns how many of 200 calls on one connection are deferred, if `read` gets each request.
fn deferred_calls(read: impl Fn(&mut Term)) -> usize {
    let mut encoder = FrameEncoder::new(Flags::OFFERED);
    let mut decoder = FrameDecoder::new(Flags::OFFERED, FrameLimits::default());
    let message = call(Term::tuple([1.into(), products(30)]));
    let is_deferred = |_: &usize| {
        decoder.push(&encode(&mut encoder, &to_server(), Some(&message)));
        let Ok(Some(Frame::Message { payload, .. })) = decoder.next_deferring(&|_| true) else {
            panic!("no message");
        };
        let mut request = payload.unwrap().as_tuple().unwrap()[2].clone();
        let is_deferred = request.is_deferred();
        read(&mut request);
        is_deferred
    };
    (0..200).filter(is_deferred).count()
}

#[test]
fn deferring_backs_off_for_a_receiver_that_builds_trees() {
    fn read<T: DeserializeOwned>(request: &mut Term) {
        from_term::<T>(request).unwrap();
    }
    assert_eq!(deferred_calls(read::<(Term, IgnoredAny)>), 200);
    // The first few, and one probe after each backoff.
    assert_eq!(deferred_calls(read::<Term>), 10);
    assert_eq!(deferred_calls(read::<(u8, Term)>), 10);
    assert_eq!(deferred_calls(Term::decode_deferred), 10);
}

#[test]
fn kept_binary_pins_no_request() {
    let request = received(&Term::tuple([Term::binary([1; 2000]), products(30)]));
    let Term::Opaque(opaque) = &request else {
        panic!("the request is a tree");
    };
    let (binary, _): (Binary, IgnoredAny) = from_term(&request).unwrap();
    assert!(!opaque.bytes().as_ptr_range().contains(&binary.as_ptr()));
}

#[test]
fn other_messages_are_trees() {
    let small = Term::tuple([Term::atom("$gen_cast"), products(1)]);
    let plain = Term::tuple([Term::atom("products"), products(30)]);
    // Its binary shares the message's buffer instead.
    let upload = call(Term::tuple([Term::binary(vec![1; 1 << 20])]));
    // With its atoms inline, the copy would be larger than the tree.
    let atom = Atom::new(&"a".repeat(255)).unwrap();
    let atoms = call(Term::List(vec![atom.into(); 1000]));
    for message in [small, plain, upload, atoms] {
        assert!(!is_deferred(&to_server(), &message));
    }
}

#[test]
fn replies_other_than_errors_are_deferred() {
    let to_caller = Control::AliasSend {
        from: pid("a@h", 1),
        alias: reference(1),
    };
    for (tag, expected) in [("ok", true), ("error", false)] {
        let reply = Term::tuple([Term::atom(tag), products(30)]);
        let message = Term::tuple([reference(1).into(), reply]);
        assert_eq!(is_deferred(&to_caller, &message), expected);
    }
}

#[test]
fn deferred_call_keeps_no_receive_buffer_alive() {
    let request = Term::tuple([Term::binary([1; 100]), products(30)]);
    let mut decoder = FrameDecoder::new(Flags::OFFERED, FrameLimits::default());
    decoder.push(&packets(&to_server(), &call(request)));
    let buffer = decoder.buffer().as_ptr_range();
    let Ok(Some(Frame::Message { payload, .. })) = decoder.next_deferring(&|_| true) else {
        panic!("no message");
    };
    let shares = |term: &Term| match term {
        Term::Binary(bytes) => buffer.contains(&bytes.as_ptr()),
        Term::Opaque(opaque) => buffer.contains(&opaque.bytes().as_ptr()),
        _ => false,
    };
    let payload = payload.unwrap();
    assert!(contains(&payload, &Term::is_deferred));
    assert!(!contains(&payload, &shares));
}

#[test]
fn malformed_request_is_the_same_protocol_error() {
    let many: Vec<u8> = (0..40).flat_map(|key| [97, key % 39, 106]).collect();
    let requests: [&[u8]; 10] = [
        b"\x74\0\0\0\x02\x77\x01a\x6a\x77\x01a\x6a",
        // The header's first reference and its text. A later atom may lose its slot in the cache.
        b"\x74\0\0\0\x02\x52\0\x6a\x77\x03a@h\x6a",
        b"\x74\0\0\0\x02\x61\x01\x6a\x6e\x01\0\x01\x6a",
        &[b"\x74\0\0\0\x28", &many[..]].concat(),
        b"\x77\x01\xff",
        b"\x52\xff",
        b"\x46\x7f\xf0\0\0\0\0\0\0",
        b"\x6d\0\0\0\x09short",
        b"\x6c\0\0\0\x01\x6a",
        b"\x68\x01\0",
    ];
    for request in requests {
        let mut packet = packets(&to_server(), &call(1.into()));
        assert_eq!(packet.split_off(packet.len() - 2), [97, 1]);
        packet.extend(request);
        let length = packet.len() as u32 - 4;
        packet[..4].copy_from_slice(&length.to_be_bytes());
        let error = receive(&packet, false).unwrap_err();
        assert_eq!(receive(&packet, true), Err(error));
    }
}

#[test]
fn large_reply_stays_encoded_and_uses_the_atom_cache() {
    let value = (Atom::of("ok"), products(1000));
    let reply = to_outgoing_term(&value).unwrap();
    assert!(matches!(reply, Term::Opaque(_)));
    let tree = to_term(&value).unwrap();
    assert_eq!(packets(&to_server(), &reply), packets(&to_server(), &tree));
}

#[test]
fn repeated_atoms_and_gaps_of_any_length_are_copied_whole() {
    // The atoms share their last bytes, and the longer lists outnumber a header's references.
    for (count, max_len) in [(70, 70), (255, 40), (600, 40)] {
        let row = |index: usize| {
            let text = format!("{index}{}", "a".repeat(index % max_len));
            Term::tuple([Atom::new(&text).unwrap().into(), Term::binary(text)])
        };
        let mut rows: Vec<Term> = (0..3 * count).map(|index| row(index % count)).collect();
        rows.extend(vec![Term::atom(""); 2]);
        let value = (Atom::of("ok"), Term::List(rows));
        let (reply, tree) = (to_outgoing_term(&value).unwrap(), to_term(&value).unwrap());
        assert!(matches!(reply, Term::Opaque(_)));
        assert_eq!(packets(&to_server(), &reply), packets(&to_server(), &tree));
        assert!(is_deferred(&to_server(), &call(tree)));
    }
}

#[test]
fn reply_with_duplicate_keys_is_the_same_error() {
    struct Twice(u32);

    impl Serialize for Twice {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_map((0..self.0).chain([0]).map(|key| (key.to_string(), 1)))
        }
    }
    for keys in [1, 100] {
        let value = (products(30), Twice(keys));
        assert_eq!(to_outgoing_term(&value), Err(to_term(&value).unwrap_err()));
    }
}

#[test]
fn public_types_keep_their_auto_traits() {
    fn check<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    check::<(Term, Opaque, FrameDecoder, FrameEncoder)>();
}

proptest! {
    #![proptest_config(random(256))]

    #[test]
    fn deferred_request_stands_for_its_tree(request in any_term()) {
        is_deferred(&to_server(), &call(request.clone()));
        prop_assert_eq!(from_term(&received(&request)), Ok(request));
    }

    #[test]
    fn encoded_reply_is_sent_like_its_tree(reply in any_term()) {
        let value = (Term::binary([7; 512]), reply);
        let sent = |term: Result<Term, _>| packets(&to_server(), &term.unwrap());
        prop_assert_eq!(sent(to_outgoing_term(&value)), sent(to_term(&value)));
    }
}
