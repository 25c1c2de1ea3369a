//! Traffic after a netsplit scales with the number of changes, not with the table size.

use super::*;

/// Returns the bytes exchanged to replicate `names` names initially, and to resync after a netsplit
/// during which `changed` of them were registered again.
fn bytes(names: usize, changed: usize, log: usize) -> (u64, u64) {
    let limits = Limits {
        log,
        ..Limits::default()
    };
    let mut world = World::new(0, false);
    world.queue.clear();
    world.hosts = (0..2)
        .map(|number| Host::new(number, limits.clone()))
        .collect();
    world.links.clear();
    world.cuts.clear();
    (world.loss, world.faults_stopped, world.watch) = (0, true, false);
    (0..2).for_each(|node| world.hosts[node].start());
    let pid = world.hosts[0].spawn();
    let register = |world: &mut World, number: usize| {
        let name = format!("a name of usual length {number}");
        let key = Key::name_in("plain", name.as_bytes());
        world.register(0, &key, pid.clone(), OnConflict::Notify, Replace::No);
    };
    (0..names).for_each(|number| register(&mut world, number));
    world.connect(0, 1);
    settle(&mut world);
    assert_eq!(world.hosts[1].table.len(), names);
    let first = core::mem::take(&mut world.sent);

    world.disconnect(0, 1);
    settle(&mut world);
    assert_eq!(
        world.hosts[1].table.len(),
        0,
        "the rows of a node that is down are gone"
    );
    for number in 0..changed {
        let name: Arc<[u8]> = format!("a name of usual length {number}").as_bytes().into();
        let scope = "plain".into();
        world.submit(
            0,
            Command::Unregister {
                scope,
                name,
                pid: None,
            },
        );
        register(&mut world, number);
    }
    settle(&mut world);
    world.sent = 0;
    world.connect(0, 1);
    settle(&mut world);
    same_tables::check(&world.hosts);
    assert_eq!(world.hosts[1].table.len(), names);
    (first, world.sent)
}

fn settle(world: &mut World) {
    for node in 0..2 {
        world.end_turn(node);
    }
    let end = world.now + Duration::from_secs(30);
    world.until(end);
}

#[test]
fn rejoin_traffic_scales_with_difference() {
    for (names, changed, log, max_bytes) in [
        // Without changes, a few small messages are enough.
        (10_000, 0, MAX_LOG, 1000),
        (100_000, 0, 0, 1000),
        // The log still has two operations for each changed name.
        (10_000, 10, MAX_LOG, 3500),
        (10_000, 1000, MAX_LOG, 250_000),
        // The log is empty, so the nodes exchange 256 range digests, then subrange digests where
        // those differ, then the items.
        (10_000, 10, 0, 25_000),
        (100_000, 10, 0, 50_000),
    ] {
        let (first, rejoin) = bytes(names, changed, log);
        println!("{names} names: {first} bytes; {changed} changed, log {log}: {rejoin} bytes");
        assert!(
            rejoin <= max_bytes,
            "{rejoin} bytes for {changed} changes of {names} names, log {log}"
        );
        assert!(
            first >= 50 * names as u64 && first <= 120 * names as u64,
            "{first} bytes at first"
        );
    }
}
