//! Reads the channel, and passes its calls to the dispatcher.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tiebeam_wire::decode::decode;
use tokio::sync::watch;

use super::Channel;
use super::frame::{Frame, Kind};
use super::parts::{Frames, MAX_PART};
use super::readers::{self, Readers};
use crate::service::dispatcher::{Admitted, Dispatcher, ignored};
use crate::service::handle::table::{Table, Transport};
use crate::service::invocation::Failure;
use crate::service::lifecycle::memory;
use crate::service::responder::{Local, Responder};
use crate::service::{Interface, contract};
use crate::term::Term;
use crate::util::log::{debug, error};
use crate::util::sync::Mutex;

/// Version of the call protocol on the channel.
const VERSION: i64 = 7;

/// Minimum time between two reports of the number of handles.
const COUNT_INTERVAL: Duration = Duration::from_millis(250);

/// Why the service stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    Shutdown,
    /// New calls are waiting for the next process.
    Restart,
}

struct Reader<S> {
    channel: &'static Channel,
    dispatcher: Arc<Dispatcher<S>>,
    may_poll: AtomicBool,
    frames: Mutex<Frames>,
    stop: watch::Sender<Option<Stop>>,
}

/// Starts the reader. It publishes the supervisor's request to stop in `stop`.
pub(crate) fn start<S: Interface>(
    channel: &'static Channel,
    dispatcher: Arc<Dispatcher<S>>,
    stop: watch::Sender<Option<Stop>>,
) -> io::Result<()> {
    // A CPU quota lowers this number.
    let cpus = std::thread::available_parallelism().map_or(1, usize::from) as u64;
    let version = [Term::atom("version"), VERSION.into(), cpus.into()];
    channel.report(Kind::Control, &Term::tuple(version));
    channel.report(Kind::Control, &contract::plans(dispatcher.methods()));
    let handles = &dispatcher.handles;
    let owners = report_owners(channel, Arc::clone(handles));
    dispatcher.schedulers.spawn(owners).detach();
    tokio::spawn(report_count(channel, handles.count()));
    let reader = Reader {
        channel,
        dispatcher,
        may_poll: AtomicBool::new(false),
        frames: Mutex::default(),
        stop,
    };
    Readers::start(move |readers| {
        if let Err(error) = reader.lead(readers) {
            error!("failed to read from the supervisor: {error}");
            std::process::exit(1);
        }
    })
}

/// Has the VM monitor the owners of handles, and pass requests to those that are collectors.
async fn report_owners(channel: &Channel, handles: Arc<Table>) {
    loop {
        let changes = handles.monitor_changes(Transport::Channel).await;
        let changes = changes.into_iter().map(|(owner, pid)| {
            Term::tuple([owner.into(), pid.map_or(Term::atom("nil"), Term::from)])
        });
        let message = [Term::atom("monitor"), Term::List(changes.collect())];
        channel.report(Kind::Control, &Term::tuple(message));
        for (owner, _pid, request) in handles.collection_requests(Transport::Channel) {
            let message = [Term::atom("forward"), owner.into(), request];
            channel.report(Kind::Control, &Term::tuple(message));
        }
    }
}

async fn report_count(channel: &Channel, mut count: watch::Receiver<usize>) {
    while count.changed().await.is_ok() {
        let count = *count.borrow_and_update() as u64;
        let message = [Term::atom("handles"), count.into()];
        channel.report(Kind::Control, &Term::tuple(message));
        tokio::time::sleep(COUNT_INTERVAL).await;
    }
}

impl<S: Interface> Reader<S> {
    /// Handles packets while this thread is the leader.
    fn lead(&self, readers: &'static Readers) -> io::Result<()> {
        let _runtime = self.dispatcher.schedulers.runtime().enter();
        // The previous leader may be blocked, with replies in its batch.
        self.channel.flush_batch();
        loop {
            let (is_leader, has_replied) = self.channel.batch(|| self.handle_packet(readers));
            if !is_leader? {
                return Ok(());
            }
            // Without a reply, no caller is about to call again, and a method may need the core.
            let may_poll = has_replied && self.may_poll.load(Ordering::Relaxed);
            self.channel.input.lock().get_mut().may_poll = may_poll;
        }
    }

    /// Handles a packet, or its rest. Returns `false` if another thread has taken it over.
    fn handle_packet(&self, readers: &'static Readers) -> io::Result<bool> {
        loop {
            let mut frames = self.frames.lock();
            let frame = frames.read(&mut *self.channel.input.lock())?;
            let has_more = frames.is_within_packet();
            drop(frames);
            let is_large = frame.as_ref().is_some_and(|it| it.term.len() > MAX_PART);
            let run = |call| {
                if is_large {
                    readers::step_down();
                }
                self.dispatcher.run(call);
            };
            let call = frame.and_then(|frame| self.handle(frame, is_large));
            let is_leader = call.is_none_or(|call| readers.run(|| run(call)));
            if !is_leader || !has_more {
                return Ok(is_leader);
            }
        }
    }

    fn handle(&self, frame: Frame, is_large: bool) -> Option<Admitted> {
        let responder = Responder::Local(Local {
            channel: self.channel,
            call: frame.call,
            reports_start: is_large || frame.reports_start,
        });
        if let Kind::Request | Kind::Stream = frame.kind {
            return self.dispatcher.request(frame, responder);
        }
        match decode(&frame.term) {
            Ok(message) if frame.kind == Kind::Control => self.control(&message),
            Ok(message) => return self.dispatcher.handle(message, responder),
            Err(error) => responder.fail(Failure::undecodable(&error)),
        }
        None
    }

    fn control(&self, message: &Term) {
        let parts = message.as_tuple().unwrap_or(std::slice::from_ref(message));
        let [Term::Atom(tag), rest @ ..] = parts else {
            return ignored();
        };
        let (barrier, handles) = (&self.channel.barrier, &self.dispatcher.handles);
        match (tag.as_str(), rest) {
            ("ping", []) => self.channel.report(Kind::Control, &Term::atom("pong")),
            ("version", [_, max_memory]) => {
                let runtime = self.dispatcher.schedulers.runtime().clone();
                if let Term::Integer(limit) = max_memory
                    && let Err(error) =
                        memory::watch(limit.unsigned_abs(), self.channel, handles, runtime)
                {
                    debug!("failed to watch the memory, so the VM does: {error}");
                }
            }
            ("stop", []) => _ = self.stop.send_replace(Some(Stop::Shutdown)),
            ("restart", []) => _ = self.stop.send_replace(Some(Stop::Restart)),
            ("owner", [Term::Pid(pid)]) => {
                barrier.owner.get_or_init(|| pid.clone());
                *handles.channel.lock() = Some(pid.clone());
            }
            ("busy_poll", []) => self.may_poll.store(true, Ordering::Relaxed),
            ("down", [Term::Integer(owner)]) => handles.owner_exited(owner.unsigned_abs()),
            ("synced", [Term::Integer(count)]) => barrier.confirm(count.unsigned_abs()),
            _ if handles.handle(Transport::Channel, message) => {}
            _ => ignored(),
        }
    }
}
