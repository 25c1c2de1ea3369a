//! Fuzzes the `tiebeam_wire` parsers with corrupted peer messages.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tiebeam_fuzz::damage;
use tiebeam_wire::control::Control;
use tiebeam_wire::epmd::{Alive2Response, Entry, NamesResponse, PortResponse, Request};
use tiebeam_wire::flags::Flags;
use tiebeam_wire::frame::{Frame, FrameDecoder, FrameEncoder, FrameLimits};
use tiebeam_wire::handshake::{self, HandshakeFrames, Local, NodeName, Status, Width};
use tiebeam_wire::value::from_term;
use tiebeam_wire::{Atom, Pid, Term, decode, encode};

/// Reads a directory of test vectors captured from real nodes.
fn vectors(dir: &str, extension: &str) -> Vec<Vec<u8>> {
    let vectors = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tiebeam_wire/tests/vectors");
    let entries = std::fs::read_dir(vectors.join(dir)).unwrap();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    paths.sort();
    paths
        .iter()
        .map(|path| std::fs::read(path).unwrap())
        .collect()
}

#[test]
fn fuzz_terms() {
    damage("terms", &vectors("terms", "etf"), |input| {
        if let Ok(term) = decode::decode(&Bytes::copy_from_slice(input)) {
            let mut written = Vec::new();
            encode::encode(&term, &mut written);
            assert_eq!(decode::decode(&written.into()), Ok(term));
        }
    });
}

#[test]
fn fuzz_serde() {
    damage("serde", &vectors("terms", "etf"), |input| {
        let _text = tiebeam_wire::value::from_bytes::<String>(input);
        let _pair = tiebeam_wire::value::from_bytes::<(Option<u8>, Vec<f64>)>(input);
        let _map = tiebeam_wire::value::from_bytes::<HashMap<String, Term>>(input);
        let _any = tiebeam_wire::value::from_bytes::<serde_json::Value>(input);
    });
}

#[test]
fn fuzz_text() {
    let mut seeds = Vec::new();
    for term in vectors("terms", "etf") {
        if let Ok(term) = decode::decode(&term.into()) {
            seeds.push(term.to_string().into_bytes());
        }
    }
    damage("text", &seeds, |input| {
        let text = String::from_utf8_lossy(input);
        if let Ok(term) = Term::parse(&text) {
            assert_eq!(Term::parse(&term.to_string()), Ok(term), "{text}");
        }
        let _terms = Term::consult(&text);
    });
}

#[test]
fn fuzz_frames() {
    let pid = Pid {
        node: Atom::of("a@h"),
        id: 1,
        serial: 0,
        creation: 1,
    };
    let mut own = Vec::new();
    let mut encoder = FrameEncoder::new(Flags::OFFERED);
    for name in ["one", "two", "one"] {
        let control = Control::RegSend {
            from: pid.clone(),
            name: Atom::of(name),
        };
        let message = Term::tuple([Term::atom(name), Term::from(&pid)]);
        encoder.encode(&control, Some(&message), &mut own).unwrap();
    }
    let mut seeds = vectors("control", "bin");
    seeds.push(own);
    let framings = [Flags::OFFERED, Flags::NONE, Flags::DIST_HDR_ATOM_CACHE];
    damage("frames", &seeds, |input| {
        for flags in framings {
            let mut decoder = FrameDecoder::new(flags, FrameLimits::default());
            for part in input.chunks(1000) {
                decoder.push(part);
                while let Ok(Some(_frame)) = decoder.next() {}
            }
        }
    });
}

/// A request that stays encoded must give the frames, values and errors of its tree.
#[test]
fn fuzz_deferred_requests() {
    fn read(request: &Term) -> impl PartialEq + std::fmt::Debug + use<> {
        (
            from_term::<Term>(request),
            from_term::<serde_json::Value>(request),
            from_term::<Vec<HashMap<String, Term>>>(request),
            from_term::<(Atom, Vec<Option<u8>>, String)>(request),
        )
    }
    // A call with a large tag, to the name `b`. Its header has the atoms `a` and `b`.
    let mut call = b"\x83\x44\x02\x88\0\0\x01a\x01\x01b".to_vec();
    call.extend(b"\x68\x04\x61\x06\x58\x52\0\0\0\0\x01\0\0\0\0\0\0\0\x01\x52\0\x52\x01");
    call.extend(b"\x68\x03\x77\x09$gen_call\x6d\0\0\x02\0");
    call.extend([0; 512]);
    let mut seeds = vectors("terms", "etf");
    seeds.retain(|seed| (2..1000).contains(&seed.len()));
    for seed in &mut seeds {
        // The version byte.
        seed.remove(0);
    }
    let maps = b"\x6c\0\0\0\x01\x74\0\0\0\x03\x52\0\x61\x01\x52\x01\x6a\x77\x01c\x6b\0\x01c\x6a";
    let tuple = b"\x68\x03\x52\0\x6b\0\x02\x01\x02\x6d\0\0\0\x01a";
    for _ in 0..50 {
        seeds.extend([maps.to_vec(), tuple.to_vec()]);
    }
    let mut deferred = 0;
    damage("deferred requests", &seeds, |input| {
        let length = (call.len() + input.len()) as u32;
        let [tree, frame] = [false, true].map(|defers| {
            let mut decoder = FrameDecoder::new(Flags::OFFERED, FrameLimits::default());
            decoder.push(&[&length.to_be_bytes()[..], &call, input].concat());
            decoder
                .next_deferring(&|_| defers)
                .map(|frame| match frame {
                    Some(Frame::Message { payload, .. }) => payload,
                    _ => None,
                })
        });
        let (Ok(Some(tree)), Ok(Some(mut message))) = (&tree, frame.clone()) else {
            return assert_eq!(frame, tree);
        };
        let request = &message.as_tuple().unwrap()[2];
        if request.is_deferred() {
            deferred += 1;
            assert_eq!(read(request), read(&tree.as_tuple().unwrap()[2]));
        }
        message.decode_deferred();
        assert_eq!(message, *tree);
    });
    assert!(deferred > 100, "{deferred}");
}

#[test]
fn fuzz_handshake() {
    let local = |text: &str, creation| Local {
        name: NodeName::parse(text).unwrap(),
        creation,
        flags: Flags::OFFERED,
    };
    let peer = || NodeName::parse("a@h").unwrap();
    let (initiator, name) = handshake::send_name(local("b@h", 7), peer());
    let (admitted, status) = handshake::receive_name(local("a@h", 4), &name)
        .unwrap()
        .ok(false)
        .unwrap();
    let (_, challenge) = admitted.challenge(1);
    let Ok(Status::Ok(initiator)) = initiator.status(status) else {
        panic!("it is admitted");
    };
    let (_, reply) = initiator.challenge(&challenge, "cookie", 2).unwrap();
    let seeds = [name, status.to_vec(), challenge, reply, b"snamed:".to_vec()];
    damage("handshake", &seeds, |input| {
        let mut frames = HandshakeFrames::new(Width::Plain);
        frames.buffer().extend_from_slice(input);
        while let Ok(Some(_body)) = frames.next_body() {}
        if let Ok(introduced) = handshake::receive_name(local("a@h", 4), input)
            && let Ok((admitted, _)) = introduced.ok(true)
        {
            let _refused = admitted.challenge(1).0.reply(input, "cookie");
        }
        let (initiator, _) = handshake::send_name(local("b@h", 7), peer());
        let _status = initiator.status(input);
        let (initiator, _) = handshake::send_name(local("b@h", 7), peer());
        if let Ok(Status::Ok(initiator)) = initiator.status(b"sok") {
            let _refused = initiator.challenge(input, "cookie", 2);
        }
    });
}

#[test]
fn fuzz_epmd() {
    let entry = Entry::new("app", 4000, false);
    let body = |request: Request| request.encode()[2..].to_vec();
    let mut seeds = vec![body(Request::Alive2(entry.clone())), body(Request::Names)];
    seeds.push(Alive2Response::Ok { creation: 7 }.encode(6));
    seeds.push(PortResponse::Found(entry).encode());
    seeds.push(b"\0\0\x11\x11name app at port 4000\n".to_vec());
    damage("epmd", &seeds, |input| {
        let _request = Request::decode(input);
        let _alive = Alive2Response::decode(input);
        let _port = PortResponse::decode(input);
        let _names = NamesResponse::decode(input);
    });
}
