//! Simulates slot reconcilers in virtual time.
//!
//! A [`World`] runs the reconcilers ([`Keeper`](tiebeam_core::placement::keeper::Keeper)) of one
//! ring or singleton on a few nodes, on top of a [cluster](crate::World) of real cores. The Raft
//! group grants claims, the registry lists participants, and SWIM detects failures. Messages are
//! lost, nodes are partitioned, crash and restart, drivers crash, disks fail, replies are delayed,
//! runners fail and hang, and operators send admin requests.
//!
//! A slot granted by the Raft group never runs on two nodes, and no claim is released while its
//! runner is running. After the faults, every slot is held and run by one node, and every drain has
//! completed. The seed determines the run:
//!
//! ```text
//! cargo run -p tiebeam_sim --bin placement -- --seed 42
//! ```

mod counters;
mod host;
mod world;

pub use counters::Counters;
pub use world::World;

use tiebeam_core::placement::keeper::Settings;

/// Runs `count` seeds starting at `first`, with settings adjusted by `configure`. Returns the
/// violations, each with its replay command, and the summed counters.
pub fn run_seeds(
    first: u64,
    count: u64,
    configure: impl Fn(&mut Settings) + Sync,
) -> (Vec<String>, Counters) {
    let results = crate::figures::seeds(count, |number| {
        let seed = first + number;
        let mut world = World::new(seed, &configure);
        let violation = world.run().err().map(|violation| {
            format!(
                "seed {seed}: {violation}\nreplay: cargo run -p tiebeam_sim --bin placement -- \
                 --seed {seed}"
            )
        });
        (violation, world.counters())
    });
    let mut all = Counters::default();
    results.iter().for_each(|(_, counters)| all.add(counters));
    let violation = results.into_iter().filter_map(|(violation, _)| violation);
    (violation.collect(), all)
}
