//! Round-trips random terms through a real BEAM.
#![allow(
    clippy::disallowed_methods,
    reason = "a test that talks to another program uses files"
)]

use std::path::PathBuf;
use std::process::Command;

use bytes::Bytes;
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use tiebeam_wire::Term;
use tiebeam_wire::decode::decode;
use tiebeam_wire::encode::encode;

use crate::signals::random;
use crate::support::{any_term, contains};

const TERMS: usize = 2000;

/// Re-encodes each term on the BEAM. A rejected term yields no bytes.
const ECHO: &str = "
    [In, Out] = init:get_plain_arguments(),
    {ok, Terms} = file:read_file(In),
    Echo = fun Echo(<<>>) -> [];
               Echo(<<Len:32, Term:Len/binary, Rest/binary>>) ->
        Answer = try term_to_binary(binary_to_term(Term), [{minor_version, 2}]) catch _:_ -> <<>> end,
        [<<(byte_size(Answer)):32>>, Answer | Echo(Rest)]
    end,
    ok = file:write_file(Out, Echo(Terms)),
    halt().";

#[test]
fn random_terms_round_trip_through_beam() {
    let mut runner = TestRunner::new(random(1));
    let terms: Vec<Term> = (0..TERMS)
        .map(|_| any_term().new_tree(&mut runner).unwrap().current())
        // `0.0` and `-0.0` are two keys for us and OTP 27, one key for older releases.
        .filter(|term| !contains(term, &|term| *term == Term::Float(-0.0)))
        .collect();
    assert!(terms.len() > TERMS / 2);

    let replies = echo(&terms);
    for (term, reply) in terms.iter().zip(&replies) {
        assert!(!reply.is_empty(), "the BEAM refuses {term}");
        assert_eq!(decode(reply).as_ref(), Ok(term));
    }
    assert_eq!(replies.len(), terms.len());
}

fn echo(terms: &[Term]) -> Vec<Bytes> {
    let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR"));
    let (query, reply) = (dir.join("terms.in"), dir.join("terms.out"));
    let mut bytes = Vec::new();
    for term in terms {
        let start = bytes.len();
        bytes.extend([0; 4]);
        encode(term, &mut bytes);
        let len = (bytes.len() - start - 4) as u32;
        bytes[start..start + 4].copy_from_slice(&len.to_be_bytes());
    }
    std::fs::write(&query, bytes).unwrap();
    let status = Command::new("erl")
        .args(["-noshell", "-eval", ECHO, "-extra"])
        .args([&query, &reply])
        .status();
    assert!(status.unwrap().success());
    let mut bytes = Bytes::from(std::fs::read(reply).unwrap());
    let mut replies = Vec::new();
    while !bytes.is_empty() {
        let len = bytes.split_to(4);
        let len = u32::from_be_bytes(len[..].try_into().unwrap());
        replies.push(bytes.split_to(len as usize));
    }
    replies
}
