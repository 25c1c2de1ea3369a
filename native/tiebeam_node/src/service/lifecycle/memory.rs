//! Watches `:max_memory`. The service measures itself, so the VM can sleep, and it can first return
//! what is no longer in use. `Tiebeam.RustService.Instance` kills it if that does not help.

mod system;

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime::Handle;

use crate::service::channel::Channel;
use crate::service::channel::frame::Kind;
use crate::service::handle::table::Table;
use crate::term::Term;
use crate::util::sync::ThreadBuilder;

/// Time between two measurements.
const INTERVAL: Duration = Duration::from_millis(50);

/// Starts the watcher, on a thread of its own so that no method can delay it.
pub(crate) fn watch(
    limit: u64,
    channel: &'static Channel,
    handles: &Arc<Table>,
    runtime: Handle,
) -> io::Result<()> {
    system::used()?;
    let handles = Arc::downgrade(handles);
    let thread = ThreadBuilder::new().name("tiebeam-memory".to_owned());
    thread.spawn(move || {
        let mut had_room = None;
        loop {
            // A failed measurement, as for lack of file descriptors, is no reason for a restart.
            let used = system::used().unwrap_or(limit);
            let has_room = used < limit / 4;
            if had_room.replace(has_room) != Some(has_room) {
                system::limit_caching(limit, has_room);
            }
            if used > limit && !fits(limit) && !recovers(limit, &handles, &runtime) {
                break;
            }
            std::thread::sleep(INTERVAL);
        }
        channel.report(Kind::Control, &Term::atom("memory_exceeded"));
    })?;
    channel.report(Kind::Control, &Term::atom("watching_memory"));
    Ok(())
}

fn fits(limit: u64) -> bool {
    let is_within = |discount| system::used().map_or(true, |used| used <= limit + discount);
    is_within(0) || {
        system::trim();
        is_within(system::lazily_freed())
    }
}

fn recovers(limit: u64, handles: &Weak<Table>, runtime: &Handle) -> bool {
    let handles = handles.upgrade();
    handles.is_some_and(|handles| runtime.block_on(handles.reclaim(|| fits(limit))))
}
