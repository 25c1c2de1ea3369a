//! Collects warnings by cause, because one fault can affect thousands of children or casts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;

use crate::node::Node;
use crate::util::deferred_log;
use crate::util::sync::Mutex;

/// Warnings are collected until one such period passes without any, or for [`MAX_PERIODS`].
const PERIOD: Duration = Duration::from_secs(1);
const MAX_PERIODS: usize = 10;

/// Maximum number of examples in one warning.
const MAX_EXAMPLES: usize = 5;

/// Logs one cause of the named work, with its count and its examples.
type Log<C> = fn(&str, C, usize, &[String]);

pub(crate) struct LogBatch<C> {
    work: String,
    log: Log<C>,
    services: Handle,
    pending: Mutex<BTreeMap<C, (usize, Vec<String>)>>,
}

impl<C: Ord + Send + 'static> LogBatch<C> {
    pub(crate) fn new(node: &Node, work: String, log: Log<C>) -> Arc<Self> {
        Arc::new(Self {
            work,
            log,
            services: node.runtime().services().clone(),
            pending: Mutex::default(),
        })
    }

    pub(crate) fn add(self: &Arc<Self>, cause: C, added: usize, example: impl FnOnce() -> String) {
        let mut pending = self.pending.lock();
        if pending.is_empty() {
            self.services.spawn(Arc::clone(self).flush_when_quiet());
        }
        let (count, examples) = pending.entry(cause).or_default();
        *count += added;
        if examples.len() < MAX_EXAMPLES {
            examples.push(example());
        }
    }

    async fn flush_when_quiet(self: Arc<Self>) {
        let total = || self.pending.lock().values().map(|it| it.0).sum::<usize>();
        for _ in 0..MAX_PERIODS {
            let before = total();
            tokio::time::sleep(PERIOD).await;
            if total() <= before {
                break;
            }
        }
        self.flush();
    }
}

impl<C> LogBatch<C> {
    /// Does not block.
    pub(crate) fn flush(&self) {
        let pending = std::mem::take(&mut *self.pending.lock());
        for (cause, (count, examples)) in pending {
            deferred_log::sync_scope(|| (self.log)(&self.work, cause, count, &examples));
        }
    }
}

impl<C> Drop for LogBatch<C> {
    fn drop(&mut self) {
        self.flush();
    }
}
