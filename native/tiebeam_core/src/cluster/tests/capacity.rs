//! The warning before the store is full.

use alloc::vec;

use super::world::World;
use crate::raft::fsm::Expect;
use crate::raft::group::{self, Request};
use crate::{CallId, Command, Duration, Event};

#[test]
fn nearly_full_store_is_logged_once_until_it_has_room_again() {
    let mut world = World::default();
    world.start("a@h", 1, &[]);
    world.cluster("a@h").shrink_store(10_000, 10_000);
    world.await_ready(&["a@h"]);
    for (bytes, warnings) in [
        (7_000, 0),
        (8_000, 1),
        (7_500, 1),
        (9_000, 1),
        (0, 1),
        (8_000, 2),
    ] {
        let command = group::Command::Put {
            key: b"key".to_vec(),
            value: vec![0; bytes].into(),
            expect: Expect::Anything,
        };
        let timeout = Duration::from_secs(1);
        let command = Command::Raft(Request { command, timeout });
        let call = CallId(1);
        world.send("a@h", Event::Asked { call, command });
        world.run(1_000);
        assert_eq!(world.cluster("a@h").view().store_bytes(), Some(bytes + 67));
        let logged = world.node("a@h").diagnostics.iter();
        let logged = logged.filter(|message| message.event() == "store_nearly_full");
        assert_eq!(logged.count(), warnings, "{bytes} bytes");
    }
}
