//! Runs one hot path repeatedly: `instructions PATH COUNT`. The `run` script counts the
//! instructions.

mod cores;
mod terms;
mod wire;

/// A path's name, default iteration count and function.
type HotPath = (&'static str, u32, fn(u32));

const PATHS: [HotPath; 6] = [
    ("encode", 2_000, terms::encode),
    ("decode", 2_000, terms::decode),
    ("deliver", 2_000, wire::deliver),
    ("register", 1_000, cores::register),
    ("write", 500, cores::write),
    ("probe", 50, cores::probe),
];

fn main() {
    let mut arguments = std::env::args().skip(1);
    match (arguments.next(), arguments.next()) {
        (None, _) => {
            for (name, count, _) in PATHS {
                println!("{name} {count}");
            }
        }
        (Some(wanted), count) => {
            let (_, usual, run) = PATHS
                .into_iter()
                .find(|(name, ..)| *name == wanted)
                .expect("unknown path; run without arguments to list them");
            run(count.map_or(usual, |count| count.parse().expect("invalid count")));
        }
    }
}
