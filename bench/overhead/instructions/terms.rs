//! Encodes and decodes a `GenServer` call that contains a small map.

use std::hint::black_box;

use bytes::Bytes;
use tiebeam_wire::{Term, decode, encode};

fn call() -> Term {
    "{'$gen_call',{self,[alias|reference]},{put,#{id => 81273,name => <<\"Alice\">>,price => 20.5,tags => [new,sale]}}}"
        .parse()
        .expect("valid term")
}

pub fn encode(count: u32) {
    let term = call();
    let mut bytes = Vec::new();
    for _ in 0..count {
        bytes.clear();
        encode::encode(black_box(&term), &mut bytes);
        black_box(&bytes);
    }
}

pub fn decode(count: u32) {
    let mut bytes = Vec::new();
    encode::encode(&call(), &mut bytes);
    let bytes = Bytes::from(bytes);
    for _ in 0..count {
        black_box(decode::decode(black_box(&bytes)).expect("valid encoding"));
    }
}
