//! The destructor of garbage-collected handles. See `Tiebeam.RustService.Handle.Collector`.

use rustler::{Env, LocalPid, Resource, ResourceArc};

pub(crate) struct Guard {
    collector: LocalPid,
    id: u64,
}

impl Resource for Guard {
    const IMPLEMENTS_DESTRUCTOR: bool = true;

    fn destructor(self, env: Env<'_>) {
        // An error means that the collector has exited, which closed its handles.
        let _ = env.send(&self.collector, self.id);
    }
}

/// `guard(collector, id) :: reference`
#[rustler::nif]
fn guard(collector: LocalPid, id: u64) -> ResourceArc<Guard> {
    ResourceArc::new(Guard { collector, id })
}
