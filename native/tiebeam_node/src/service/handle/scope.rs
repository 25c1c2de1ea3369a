//! The handles that one call reads and opens. Serde passes no context, so `Handle` finds this
//! through the current request.

use std::any::type_name;
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, mem};

use super::dropper::Value;
use super::table::{Owner, Table, Transport};
use super::{Encoded, HandleError, Key};
use crate::service::dispatcher::request::{CURRENT, Request};
use crate::service::invocation::{Failure, Outcome};
use crate::service::responder::CallId;
use crate::service::responder::reply::Format;
use crate::term::Pid;
use crate::util::sync::Mutex;

/// Time for the call that has just poisoned a lock to finish unwinding.
const UNWIND_TIME: Duration = Duration::from_millis(100);

/// Maximum number of used values that a call remembers. The oldest ones are forgotten.
const MAX_USED: usize = 32;

pub(crate) struct Scope {
    pub(super) table: Arc<Table>,
    call: CallId,
    /// The address of the last used value, so that a loop over one handle takes no lock.
    last_used: AtomicUsize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The IDs of the handles among the arguments.
    arguments: BTreeSet<u64>,
    /// The values that the call has used, including those inside other values.
    used: VecDeque<Weak<Value>>,
    /// Serde keeps only the text of an error.
    error: Option<HandleError>,
    /// The new handles, while a reply or an item is encoded.
    new: Option<Vec<(u64, Arc<Value>)>>,
    /// The new handles of the last reply or item, if they exceeded the limit.
    deferred: Vec<(u64, Arc<Value>)>,
    items: u64,
}

/// Encodes a reply or an item of the current call, and opens the handles in it. It may be sent
/// only after [`open_deferred`].
pub(crate) fn encode_reply(encode: impl FnOnce(Format) -> Outcome) -> Outcome {
    CURRENT.with(|request| {
        let scope = request.handles();
        scope.state.lock().new = Some(Vec::new());
        let outcome = encode(request.format());
        let new = {
            let mut state = scope.state.lock();
            state.items += 1;
            state.new.take().unwrap_or_default()
        };
        if outcome.is_ok() && !new.is_empty() {
            match scope.open(request, &new) {
                Err(Failure::TooManyHandles(_)) => scope.state.lock().deferred = new,
                result => result?,
            }
        }
        outcome
    })
}

/// Opens the handles of the last reply or item that exceeded the limit, if a garbage collection
/// makes room for them.
pub(crate) async fn open_deferred() -> Result<(), Failure> {
    let new = CURRENT.with(|request| mem::take(&mut request.handles().state.lock().deferred));
    if new.is_empty() {
        return Ok(());
    }
    let request = CURRENT.get();
    let scope = request.handles();
    Box::pin(
        scope
            .table
            .open_after_collection(|| scope.open(&request, &new)),
    )
    .await
}

impl Scope {
    pub(crate) fn new(table: &Arc<Table>, call: CallId) -> Self {
        Self {
            table: Arc::clone(table),
            call,
            last_used: AtomicUsize::new(0),
            state: Mutex::default(),
        }
    }

    /// Returns why a handle in the last argument was refused.
    pub(crate) fn take_error(&self) -> Option<HandleError> {
        mem::take(&mut self.state.lock().error)
    }

    /// Records that the call panicked, and may have poisoned a lock in one of its handles.
    pub(crate) fn mark_panicked(&self) {
        for value in self.used() {
            value.has_panicked.store(true, Ordering::Relaxed);
        }
    }

    /// Closes the handles that may hold the poisoned lock that the call has met. Returns `false`
    /// if there are none, so that the lock belongs to the service.
    pub(crate) async fn close_poisoned(&self) -> bool {
        let arguments = mem::take(&mut self.state.lock().arguments);
        if arguments.is_empty() {
            return false;
        }
        let has_panicked = |value: &Arc<Value>| value.has_panicked.load(Ordering::Relaxed);
        let mut values = self.used();
        if !values.iter().any(has_panicked) {
            tokio::time::sleep(UNWIND_TIME).await;
        }
        values.retain(has_panicked);
        values
            .iter()
            .for_each(|value| self.table.close_value(value));
        // A concurrent call may have closed the handle, and its value may be gone.
        !values.is_empty() || !arguments.iter().all(|id| self.table.is_open(*id))
    }

    fn open(&self, request: &Request, new: &[(u64, Arc<Value>)]) -> Result<(), Failure> {
        let origin = (&self.call, self.state.lock().items - 1);
        let owner = self.owner(request.caller());
        self.table
            .open(new, owner, origin, || request.is_cancelled())
    }

    /// Records that the call uses a value.
    pub(super) fn touch(&self, value: &Arc<Value>) {
        let address = Arc::as_ptr(value).addr();
        if self.last_used.load(Ordering::Relaxed) != address {
            self.last_used.store(address, Ordering::Relaxed);
            let used = &mut self.state.lock().used;
            if used.iter().all(|value| value.as_ptr().addr() != address) {
                used.truncate(MAX_USED - 1);
                used.push_front(Arc::downgrade(value));
            }
        }
    }

    fn used(&self) -> Vec<Arc<Value>> {
        self.state
            .lock()
            .used
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }

    pub(super) fn owner(&self, pid: &Pid) -> Owner {
        match self.call {
            CallId::Local(_) => (Transport::Channel, pid.clone()),
            CallId::Remote(_) | CallId::Rpc(_) => (Transport::Node, pid.clone()),
        }
    }

    /// Returns `None` outside [`encode_reply`].
    pub(super) fn encode(&self, value: &Arc<Value>, id: Option<u64>) -> Option<Encoded> {
        let State { arguments, new, .. } = &mut *self.state.lock();
        let new = new.as_mut()?;
        let id = id.filter(|id| arguments.contains(id)).unwrap_or_else(|| {
            let id = self.table.next_id();
            new.push((id, Arc::clone(value)));
            id
        });
        Some(self.table.encode(id, value))
    }

    pub(super) fn decode<T: 'static>(&self, key: Key) -> Result<Arc<Value>, HandleError> {
        let result = self
            .table
            .get(key)
            .and_then(|value| match value.get::<T>() {
                Some(_) => Ok(value),
                None => Err(HandleError::WrongType {
                    expected: type_name::<T>(),
                    actual: value.type_name,
                }),
            });
        // The method may use the value only on threads of its own.
        let result = result.inspect(|value| self.touch(value));
        let mut state = self.state.lock();
        match &result {
            Ok(_) => _ = state.arguments.insert(key.id),
            Err(error) => state.error = Some(*error),
        }
        result
    }
}

impl From<HandleError> for Failure {
    fn from(error: HandleError) -> Self {
        Self::BadHandle(error.into())
    }
}

impl fmt::Debug for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scope").finish_non_exhaustive()
    }
}
