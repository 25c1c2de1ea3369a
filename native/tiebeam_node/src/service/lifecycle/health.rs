//! Detects the faults that only a new process can repair.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::sleep;

use crate::service::dispatcher::request::Request;
use crate::service::dispatcher::{Capacity, Limits};
use crate::term::Term;
use crate::util::panic::is_poisoned;
use crate::util::sync::Mutex;

/// Interval at which abandoned calls are checked, while there are any.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A fault, with the name of the method that shows it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    Stuck(&'static str),
    Poisoned(&'static str),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stuck(name) => write!(f, "abandoned calls hold all threads of `{name}`"),
            Self::Poisoned(name) => write!(f, "`{name}` uses a lock that a panic has poisoned"),
        }
    }
}

impl From<Fault> for Term {
    fn from(fault: Fault) -> Self {
        let parts = match fault {
            Fault::Stuck(name) => ["stuck", name],
            Fault::Poisoned(name) => ["poisoned", name],
        };
        Self::tuple(parts.map(Self::atom))
    }
}

/// A cancelled call. It runs as long as its slot exists.
struct Abandoned {
    method: Arc<Capacity>,
    slot: Weak<OwnedSemaphorePermit>,
    /// Counted in checks, so that a pause of the whole process does not add to it.
    age: Duration,
}

#[derive(Default)]
pub(crate) struct Health {
    abandoned: Mutex<Vec<Abandoned>>,
    fault: OnceLock<Fault>,
    changed: Notify,
}

impl Health {
    pub(crate) fn abandon(&self, method: Arc<Capacity>, slot: Weak<OwnedSemaphorePermit>) {
        let mut abandoned = self.abandoned.lock();
        // The number of slots thus bounds the list, even if no check runs.
        if abandoned.len() == abandoned.capacity() {
            abandoned.retain(|call| call.slot.strong_count() > 0);
        }
        let age = Duration::ZERO;
        abandoned.push(Abandoned { method, slot, age });
        self.changed.notify_one();
    }

    /// Recognizes a poisoned lock. A lock in a handle costs only that handle.
    pub(crate) async fn panicked(
        &self,
        method: &Capacity,
        request: &Request,
        message: &mut String,
    ) {
        if !is_poisoned(message) {
            request.handles().mark_panicked();
        } else if request.handles().close_poisoned().await {
            message.push_str("; an earlier panic poisoned a lock in a handle, which is now closed");
        } else {
            self.fail(method, Fault::Poisoned(method.name));
        }
    }

    /// Runs the checks until there is a fault.
    pub(crate) async fn fault(&self, limits: Limits) -> Fault {
        loop {
            if let Some(fault) = self.fault.get() {
                return *fault;
            }
            if self.abandoned.lock().is_empty() {
                self.changed.notified().await;
            } else {
                sleep(CHECK_INTERVAL).await;
                self.check(limits);
            }
        }
    }

    fn check(&self, limits: Limits) {
        let mut abandoned = self.abandoned.lock();
        abandoned.retain(|call| call.slot.strong_count() > 0);
        let mut stuck = HashMap::<_, usize>::new();
        for Abandoned { method, age, .. } in abandoned.iter_mut() {
            let count = stuck.entry(method.name).or_default();
            *count += usize::from(*age >= limits.stuck_timeout);
            *age += CHECK_INTERVAL;
            if *count == limits.threads.min(limits.calls) {
                self.fail(method, Fault::Stuck(method.name));
            }
        }
    }

    fn fail(&self, method: &Capacity, fault: Fault) {
        method.close();
        self.fault.get_or_init(|| fault);
        self.changed.notify_one();
    }
}
