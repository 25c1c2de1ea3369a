//! Clusters of keepers in virtual time.
//!
//! A [`World`] runs the keepers of one ring or singleton on a few nodes
//! ([`Keeper`](tiebeam_core::placement::keeper::Keeper)). They are the application of a [cluster](crate::World) of real
//! cores: the leadership group grants their claims, the registry tells which nodes take part, and the membership notices
//! which are gone. Messages get lost, nodes are cut off, crash and come back, drivers crash alone, disks fail, answers come
//! late, runners fail and hang, and operators give orders.
//!
//! At every moment at most one node runs a slot that the group granted, and no claim is given back while its runner runs.
//! After the faults, every slot is held and run by one node, and every drain has ended. The seed decides everything:
//!
//! ```text
//! cargo run -p tiebeam_sim --bin placement -- --seed 42
//! ```

mod host;
mod tally;
mod world;

pub use tally::Tally;
pub use world::World;

use tiebeam_core::placement::keeper::Settings;

/// Runs `count` seeds from `first` on, with changed settings. Returns a line for each that breaks a property, with the
/// command that replays it, and the counts of all worlds together.
pub fn run_seeds(
    first: u64,
    count: u64,
    tune: impl Fn(&mut Settings) + Sync,
) -> (Vec<String>, Tally) {
    let results = crate::figures::seeds(count, |number| {
        let seed = first + number;
        let mut world = World::new(seed, &tune);
        let broken = world.run().err().map(|broken| {
            format!(
                "seed {seed}: {broken}\nreplay: cargo run -p tiebeam_sim --bin placement -- --seed {seed}"
            )
        });
        (broken, world.tally())
    });
    let mut all = Tally::default();
    results.iter().for_each(|(_, tally)| all.add(tally));
    let broken = results.into_iter().filter_map(|(broken, _)| broken);
    (broken.collect(), all)
}
