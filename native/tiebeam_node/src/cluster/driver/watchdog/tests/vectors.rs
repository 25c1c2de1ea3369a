//! Replays the test vectors that the BEAM's watchdog shares.

use std::collections::BTreeSet;
use std::sync::Arc;

use tiebeam_core::Instant;
use tiebeam_core::raft::fsm::{Claim, Kind, SessionId};
use tiebeam_core::raft::group::{ClaimLease, Expiry, Row, SessionLease};

use crate::cluster::clock::Clock;
use crate::cluster::codec::pid_bytes;
use crate::cluster::driver::tests::start;
use crate::cluster::driver::watchdog::{Key, Status, Watchdog};
use crate::cluster::raft::{claim_status, lost_claim};
use crate::term::name::Name;

fn key(word: &str) -> Key {
    let kind = match word {
        "lock" => Kind::Lock,
        "name" => Kind::Name,
        _ => Kind::Singleton,
    };
    (kind, Name::from(word).bytes().to_vec())
}

#[tokio::test]
async fn watchdog_matches_the_shared_vectors() {
    let node = start("a", None).await;
    let mut holder = node.spawn_anonymous().unwrap();
    let pid = pid_bytes(holder.pid());
    let watchdog = Watchdog::new(node.clone(), "default", Clock::start(), Arc::default());
    let (shared, replica) = (&watchdog.shared, &watchdog.shared.replica);
    let mut granted = BTreeSet::new();
    let vectors = include_str!("../../../../../tests/vectors/watchdog.txt");
    crate::vectors::replay(vectors, |words| {
        let number = |index: usize| words[index].parse::<u64>().unwrap();
        let (mut state, mut result) = (shared.state.lock(), Vec::new());
        match words[0] {
            "session" => {
                let until = Instant::from_micros(number(2));
                let lease = SessionLease::new(SessionId(number(1)), until);
                replica.session.send_replace(Some(lease));
            }
            "lease" => {
                let mut lease = ClaimLease::default();
                (lease.pid, lease.token) = (pid.clone(), number(2));
                lease.until = (number(3) > 0).then(|| Instant::from_micros(number(3)));
                lease.suspends = words[4] == "suspended";
                if granted.insert(lease.token) {
                    let (kind, name) = key(words[1]);
                    let claim = Claim {
                        owner: replica.session_lease().session,
                        token: lease.token,
                        until: lease.until,
                        value: pid.clone(),
                    };
                    replica.apply(Row::Claimed { kind, name, claim });
                }
                state.update(key(words[1]), Some(lease));
            }
            "end" => state.update(key(words[1]), None),
            "notify" => {
                let status = match words[3] {
                    "resumed" => Status::Resumed,
                    "suspended" => Status::Suspended,
                    _ => Status::Lost,
                };
                shared.notify(&mut state, key(words[1]), &pid, number(2), status);
            }
            "expire" => {
                if let Some((at, token, expiry)) = shared.next(&state) {
                    shared.expire(&mut state, token, expiry);
                    let cause = match expiry {
                        Expiry::Claim(_) => "claim",
                        _ => "session",
                    };
                    result.push(format!("{cause} {}", at.as_micros()));
                }
            }
            _listed => {
                for word in ["lock", "name", "singleton"] {
                    let (kind, name) = key(word);
                    result.extend(replica.claim(kind, &name).map(|_| word.to_owned()));
                }
            }
        }
        while let Some(signal) = holder.try_recv() {
            result.push(match claim_status(&signal) {
                Some((status, _, token)) => format!("{} {token}", status.as_str()),
                None => format!("lost {}", lost_claim(&signal).unwrap().1),
            });
        }
        match result.is_empty() {
            true => "-".to_owned(),
            false => result.join(" "),
        }
    });
    node.stop().await;
}
