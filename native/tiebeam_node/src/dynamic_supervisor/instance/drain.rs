//! A child's release, up to taking its state. Its partition stores that, and stops the child.

use std::sync::Arc;

use tiebeam_core::dynamic_supervisor::partition::{Event, Handoff};
use tiebeam_core::dynamic_supervisor::parts::MAX_STATE_BYTES;
use tiebeam_core::placement::release::{self, Action, Mode, Settings};
use tiebeam_wire::Term;
use tokio::sync::watch;

use super::{Command, Shared};
use crate::dynamic_supervisor::warnings::Cause;
use crate::node::loss::{self, Loss};
use crate::placement::gate::{self, Draining};
use crate::placement::links;
use crate::placement::release::Watcher;
use crate::term::name::Name;
use crate::util::panic::caught;
use crate::util::sync::Mutex;
use crate::util::time::core_duration;

impl Shared {
    /// Returns the answer for the partition, with the reason if the handoff has failed.
    pub(super) async fn drain(
        self: &Arc<Self>,
        commands: watch::Receiver<Command>,
    ) -> (Handoff, Option<Term>) {
        let ring_spec = &self.context.partitions.settings.ring_spec;
        let mode = || match *commands.borrow() {
            Command::Drain(mode) => mode,
            _ => Mode::Drain,
        };
        if mode() == Mode::Optional && links::may_reach_child(ring_spec.node(), self.server.pid()) {
            return (Handoff::Kept, None);
        }
        let settings = Settings {
            has_state: self.handoff.is_some(),
            timeout: ring_spec.stall_timeout(),
            exit_timeout: core_duration(self.shutdown_timeout()),
        };
        let taken = Mutex::new(None);
        let mut watcher = Watcher::new(settings, &mode);
        let on_progress = || self.report(Event::Progress(self.id.clone()), None);
        let take_state = async || {
            // Encoding may block, and must not keep the release from declining or giving up.
            let encoding = ring_spec
                .node()
                .runtime()
                .work(caught(Arc::clone(self).take_state()));
            let result = encoding.await.flatten();
            let event = match &result {
                Ok(_) => release::Event::Taken,
                Err(_) if matches!(mode(), Mode::Stop(_)) => release::Event::Failed,
                Err(reason) => {
                    let warnings = &self.context.partitions.warnings;
                    warnings.add(Cause::HandoffFailed, &self.id, Some(reason));
                    release::Event::Failed
                }
            };
            *taken.lock() = Some(result);
            event
        };
        let mut draining = Draining::new(&self.server, &self.gate, settings.has_state);
        let action = loop {
            match draining.next(&mut watcher, on_progress).await {
                Action::TakeState => {
                    taken.lock().take();
                    draining.begin(take_state());
                }
                action => break action,
            }
        };
        drop(draining);
        let queued = match action {
            // One of the messages is the release's own.
            Action::GiveUp => self.server.mailbox_len().saturating_sub(1),
            _ => 0,
        };
        let lost = Loss::Casts(self.gate.take_shed() + queued);
        let id = Name::from_bytes_unchecked(&self.id);
        let child = format_args!("the child {id} of the {}", ring_spec.label());
        (ring_spec.node().losses()).report(child, lost, loss::Cause::Shutdown);
        match (action, taken.lock().take()) {
            (Action::Resume, _) => (Handoff::Kept, None),
            (Action::GiveUp, Some(Err(reason))) => (Handoff::Failed, Some(reason)),
            (Action::GiveUp, _) => (Handoff::GaveUp, None),
            (_, Some(Ok(state))) => (state, None),
            _ => (Handoff::Stateless, None),
        }
    }

    async fn take_state(self: Arc<Self>) -> Result<Handoff, Term> {
        let state = self.gate.value().await.and_then(|value| value.state());
        self.encode(state.ok_or_else(gate::killed)?, MAX_STATE_BYTES)
    }
}
