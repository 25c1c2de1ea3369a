//! Performs the part of a release that is the same for all gated servers.

use std::future::{Future, pending};
use std::pin::{Pin, pin};

use tiebeam_core::placement::release::{Action, Event, SAMPLE_INTERVAL};
use tiebeam_wire::Term;
use tokio::time::timeout;

use super::{Gate, ServerProcess};
use crate::placement::release::Watcher;
use crate::util::time::std_duration;

/// Holds a server's requests, and lets it finish those that it has accepted.
pub(crate) struct Draining<'a> {
    server: &'a ServerProcess,
    gate: &'a Gate,
    /// Whether the server handles no more messages once it has finished.
    freezes: bool,
    /// Waits for the result of the latest action.
    step: Pin<Box<dyn Future<Output = Event> + Send + 'a>>,
    handled: u64,
}

impl<'a> Draining<'a> {
    pub(crate) fn new(server: &'a ServerProcess, gate: &'a Gate, freezes: bool) -> Self {
        Self {
            server,
            gate,
            freezes,
            step: Box::pin(pending()),
            handled: gate.handled(),
        }
    }

    /// Reports the result of `step`, unless a later action overtakes it.
    pub(crate) fn begin(&mut self, step: impl Future<Output = Event> + Send + 'a) {
        self.step = Box::pin(step);
    }

    /// Runs the release up to the next action that the server's owner must know of.
    pub(crate) async fn next(
        &mut self,
        watcher: &mut Watcher<'_>,
        on_progress: impl Fn(),
    ) -> Action {
        let (server, gate, freezes) = (self.server, self.gate, self.freezes);
        loop {
            let has_progressed = || {
                let has_progressed =
                    std::mem::replace(&mut self.handled, gate.handled()) != self.handled;
                if has_progressed {
                    on_progress();
                }
                has_progressed
            };
            let action = tokio::select! {
                biased;
                action = watcher.next(has_progressed) => action,
                event = &mut self.step => {
                    self.begin(async move {
                        if event != Event::Waiting {
                            return pending().await;
                        }
                        gate.replied().await;
                        finish(server, gate, freezes).await
                    });
                    on_progress();
                    watcher.report(event);
                    continue;
                }
            };
            match action {
                Action::Hold => {
                    gate.hold();
                    self.begin(finish(server, gate, freezes));
                }
                Action::Admit => {
                    if gate.is_stale() {
                        watcher.report(Event::Stale);
                    }
                    let replied = gate.replied();
                    admit(server, gate);
                    self.begin(async {
                        replied.await;
                        Event::Finished
                    });
                }
                Action::AdmitUrgent => {
                    let replied = gate.replied();
                    self.begin(async {
                        let (mut replied, interval) =
                            (pin!(replied), std_duration(SAMPLE_INTERVAL));
                        loop {
                            gate.admit_urgent();
                            if timeout(interval, &mut replied).await.is_ok() {
                                return Event::Finished;
                            }
                        }
                    });
                }
                Action::Abandon => {
                    gate.abandon();
                    self.begin(finish(server, gate, freezes));
                }
                // No other server can fetch a mailbox.
                Action::PassOn => {}
                Action::Shed => gate.shed(),
                Action::Stalled(total) => server.node().stop_stalled(total),
                Action::Resume => {
                    admit(server, gate);
                    return action;
                }
                Action::GiveUp => {
                    gate.shed();
                    return action;
                }
                _ => return action,
            }
        }
    }
}

/// Lets a held server serve again.
pub(crate) fn admit(server: &ServerProcess, gate: &Gate) {
    drop(server.system_request(Term::atom("resume")));
    gate.open();
}

/// Waits until the server has handled its mailbox. A `sys` request is a barrier.
async fn finish(server: &ServerProcess, gate: &Gate, freezes: bool) -> Event {
    // Messages to its pid cannot be held, so they are awaited only while they become fewer.
    let mut before = usize::MAX;
    loop {
        server.system_request(Term::atom("resume")).await;
        let queued = server.mailbox_len();
        if queued == 0 || queued >= std::mem::replace(&mut before, queued) {
            break;
        }
    }
    if gate.awaits_replies() {
        return Event::Waiting;
    }
    if freezes {
        server.system_request(Term::atom("suspend")).await;
    }
    if !server.is_alive() && freezes {
        // Its owner learns of the exit.
        return pending().await;
    }
    Event::Finished
}
