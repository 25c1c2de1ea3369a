//! Replays handshakes captured from each OTP release (`vectors/handshake`). Our initiator and
//! acceptor must send identical bytes.
#![allow(clippy::disallowed_methods, reason = "tests read the vectors")]

use tiebeam_wire::flags::Flags;
use tiebeam_wire::handshake::{
    HandshakeError, Local, NodeName, Peer, Session, Status, receive_name, send_name,
};

use crate::releases;

struct Handshake {
    name: String,
    cookie: String,
    /// The messages: whether the initiator sent it, and the body.
    messages: Vec<(bool, Vec<u8>)>,
}

fn recorded() -> Vec<Handshake> {
    let mut handshakes: Vec<Handshake> = Vec::new();
    for (release, dir) in releases::dirs() {
        let manifest = std::fs::read_to_string(dir.join("handshake/manifest.txt")).unwrap();
        for line in manifest.lines().filter(|line| !line.starts_with('#')) {
            match line.split('\t').collect::<Vec<_>>()[..] {
                ["handshake", name, _side, cookie] => handshakes.push(Handshake {
                    name: format!("{release}, {name}"),
                    cookie: cookie.to_owned(),
                    messages: Vec::new(),
                }),
                ["bytes", _name, side, hex] => {
                    let message = releases::bytes_of_hex(hex);
                    let last = handshakes.last_mut().unwrap();
                    last.messages
                        .push((side == "initiator", message[2..].to_vec()));
                }
                _ => panic!("a line of the manifest: {line}"),
            }
        }
    }
    handshakes
}

impl Handshake {
    /// Returns one side's message at this index.
    fn message(&self, initiator: bool, position: usize) -> &[u8] {
        let mut own = self.messages.iter().filter(|(side, _)| *side == initiator);
        &own.nth(position)
            .unwrap_or_else(|| panic!("{}", self.name))
            .1
    }

    /// The first message.
    fn send_name(&self) -> &[u8] {
        self.message(true, 0)
    }

    fn status(&self) -> &[u8] {
        self.message(false, 0)
    }

    /// The acceptor's second message.
    fn challenge(&self) -> &[u8] {
        self.message(false, 1)
    }

    fn reply(&self) -> &[u8] {
        self.message(true, if self.status() == b"salive" { 2 } else { 1 })
    }

    fn ack(&self) -> &[u8] {
        self.message(false, 2)
    }

    fn continues(&self) -> bool {
        ![b"snok".as_slice(), b"snot_allowed"].contains(&self.status())
    }

    /// The identity that the initiator presented.
    fn initiator(&self) -> Local {
        presented(self.send_name(), 9)
    }

    /// The acceptor's identity.
    fn acceptor(&self) -> Local {
        if self.continues() {
            return presented(self.challenge(), 13);
        }
        Local {
            name: NodeName::parse("golden@127.0.0.1").unwrap(),
            creation: 4711,
            flags: Flags::OFFERED,
        }
    }
}

fn number(body: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(body[at..at + 4].try_into().unwrap())
}

/// Parses an `N` message whose creation and name start at offset `creation`.
fn presented(body: &[u8], creation: usize) -> Local {
    Local {
        name: NodeName::parse(&body[creation + 6..]).unwrap(),
        creation: number(body, creation),
        flags: Flags::from_bits(u64::from_be_bytes(body[1..9].try_into().unwrap())),
    }
}

#[test]
fn initiator_matches_captures() {
    let mut sessions = 0;
    for handshake in recorded() {
        // Our initiator always has a name.
        if handshake.status().starts_with(b"snamed:") {
            continue;
        }
        let description = &handshake.name;
        let (local, peer) = (handshake.initiator(), handshake.acceptor());
        let (sent, body) = send_name(local, peer.name.clone());
        assert_eq!(body, handshake.send_name(), "{description}");
        let challenged = match sent.status(handshake.status()) {
            Ok(Status::Ok(next)) => next,
            Ok(Status::Alive(alive)) => {
                let (next, body) = alive.proceed();
                assert_eq!(body, handshake.message(true, 1), "{description}");
                next
            }
            Ok(Status::Nok) => {
                assert_eq!(handshake.status(), b"snok", "{description}");
                continue;
            }
            Err(HandshakeError::NotAllowed { .. }) => {
                assert_eq!(handshake.status(), b"snot_allowed", "{description}");
                continue;
            }
            Err(error) => panic!("{description}: {error}"),
        };
        let ours = number(handshake.reply(), 1);
        let (next, body) = challenged
            .challenge(handshake.challenge(), &handshake.cookie, ours)
            .unwrap();
        assert_eq!(body, handshake.reply(), "{description}");
        let session = next.ack(handshake.ack()).unwrap();
        assert_session(&session, &peer, description);
        sessions += 1;
    }
    assert!(sessions >= 15, "only {sessions}");
}

#[test]
fn acceptor_matches_captures() {
    let mut sessions = 0;
    for handshake in recorded() {
        let description = &handshake.name;
        let mut local = handshake.acceptor();
        // The acceptor sets this flag if the peer requests a dynamic name.
        local.flags = local.flags.without(Flags::NAME_ME);
        let introduced = match receive_name(local, handshake.send_name()) {
            Ok(introduced) => introduced,
            Err(error) => {
                assert!(!handshake.continues(), "{description}: {error}");
                assert_eq!(error.farewell(), Some(handshake.status()), "{description}");
                continue;
            }
        };
        let admitted = match introduced.peer() {
            Peer::Dynamic { .. } => {
                // The status is `snamed:`, the name with its length, and a creation.
                let status = handshake.status();
                let end = status.len() - 4;
                let assigned = NodeName::parse(&status[9..end]).unwrap();
                let (admitted, body) = introduced.named(assigned, number(status, end));
                assert_eq!(body, status, "{description}");
                admitted
            }
            Peer::Named(_) if handshake.status() == b"salive" => {
                let (next, body) = introduced.alive().unwrap();
                assert_eq!(body, handshake.status(), "{description}");
                next.reply(handshake.message(true, 1)).unwrap().unwrap()
            }
            Peer::Named(_) => {
                let (admitted, body) = introduced.ok(false).unwrap();
                assert_eq!(body, handshake.status(), "{description}");
                admitted
            }
        };
        let (next, body) = admitted.challenge(number(handshake.challenge(), 9));
        assert_eq!(body, handshake.challenge(), "{description}");
        let verified = next.reply(handshake.reply(), &handshake.cookie).unwrap();
        let (session, body) = verified.ack();
        assert_eq!(body, handshake.ack(), "{description}");
        if !handshake.status().starts_with(b"snamed:") {
            assert_session(&session, &handshake.initiator(), description);
        }
        sessions += 1;
    }
    assert!(sessions >= 18, "only {sessions}");
}

fn assert_session(session: &Session, peer: &Local, description: &str) {
    assert_eq!(session.peer, peer.name, "{description}");
    assert_eq!(session.peer_creation, peer.creation, "{description}");
    assert_eq!(session.peer_flags, peer.flags.expand(), "{description}");
}
