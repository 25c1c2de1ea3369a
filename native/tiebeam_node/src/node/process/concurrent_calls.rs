//! Concurrent call handling within a process.

use std::future::Future;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use serde::Serialize;
use tiebeam_wire::Term;
use tokio::sync::{Mutex, Semaphore, SetOnce};

use crate::node::gen_server::{Answer, complete, encode_reply};
use crate::node::process::{Process, ReplyTo};
use crate::node::runtime::Jobs;
use crate::util::panic::caught;

/// Default maximum number of concurrent calls per server.
pub(crate) const DEFAULT_CONCURRENCY: usize = 100;

/// The concurrent calls in progress. Dropping this cancels them.
#[derive(Default)]
pub(super) struct ConcurrentCalls {
    permits: OnceLock<Permits>,
    /// `None` until the first call. An error is a panic.
    running: Mutex<Option<Jobs<Result<(), Term>>>>,
    /// Reports the first panic to the server that this process runs, if it runs one.
    panic: OnceLock<Arc<SetOnce<Term>>>,
}

/// The concurrency limit and its available permits.
#[derive(Clone)]
pub(crate) struct Permits {
    limit: usize,
    free: Arc<Semaphore>,
}

impl Permits {
    fn new(limit: usize) -> Self {
        let limit = limit.clamp(1, Semaphore::MAX_PERMITS);
        Self {
            limit,
            free: Arc::new(Semaphore::new(limit)),
        }
    }

    /// The number of calls in progress.
    pub(crate) fn in_use(&self) -> usize {
        self.limit - self.free.available_permits()
    }
}

impl Process {
    /// Handles a call concurrently, in its own future, while this process moves on to the next
    /// message. Use it in [`GenServer::handle_call`](crate::GenServer::handle_call), and return its
    /// result.
    ///
    /// [`GenServer::concurrent_calls`](crate::GenServer::concurrent_calls) limits the concurrency.
    /// At the limit, this method (and thus the server) waits for a call to finish.
    ///
    /// A server that stops gracefully completes all such calls first, before any
    /// [`Answer::ReplyAndStop`] reply. Killing the server cancels them. A panic in the future
    /// terminates the server, like a panic in a callback, but a server that is already stopping
    /// still completes the other calls.
    ///
    /// ```
    /// # use tiebeam_node::{Answer, GenServer, Process, ReplyTo};
    /// # #[derive(Clone)] struct Database;
    /// # impl Database { async fn price(&self, _: &str) -> f64 { 1.0 } }
    /// struct Prices(Database);
    ///
    /// impl GenServer for Prices {
    ///     type Call = String;
    ///     type Cast = ();
    ///     type Reply = f64;
    ///
    ///     fn concurrent_calls(&self) -> usize {
    ///         20
    ///     }
    ///
    ///     async fn handle_call(
    ///         &mut self,
    ///         item: String,
    ///         from: &ReplyTo,
    ///         process: &Process,
    ///     ) -> Answer<f64> {
    ///         let database = self.0.clone();
    ///         let price = async move { database.price(&item).await };
    ///         process.reply_concurrently(from, price).await
    ///     }
    /// }
    /// ```
    ///
    /// # Cancel safety
    /// Dropping the future before it completes drops `future`.
    pub async fn reply_concurrently<R, F>(&self, from: &ReplyTo, future: F) -> Answer<R>
    where
        R: Serialize + Send + 'static,
        F: Future<Output = R> + Send + 'static,
    {
        let free = Arc::clone(&self.permits().free);
        // This fails only when the server stops.
        let permit = Arc::clone(&free).acquire_owned().await.ok();
        let (from, node, entry) = (from.clone(), self.node.clone(), Arc::clone(&self.entry));
        let server = self.concurrent_calls.panic.get().cloned();
        let task = async move {
            let result = match caught(future).await {
                Ok(future) => {
                    let response = encode_reply(&future, &from);
                    complete(from, response).await;
                    Ok(())
                }
                // A stopping server still replies to its other callers.
                Err(panic) if free.is_closed() => Err(panic),
                Err(panic) => {
                    entry.is_stopping.store(true, Ordering::Release);
                    match server {
                        Some(server) => drop(server.set(panic.clone())),
                        None => node.router().exit(&entry, panic.clone()),
                    }
                    Err(panic)
                }
            };
            drop(permit);
            result
        };
        let mut jobs = self.concurrent_calls.running.lock().await;
        let jobs = jobs.get_or_insert_with(|| self.node.runtime().jobs());
        // Reap finished jobs, so that they do not accumulate. The new call holds one of the taken
        // permits.
        while jobs.len() >= self.permits().in_use() && jobs.join_next().await.is_some() {}
        // The process may be suspended later, even if it has no lease now.
        let entry = Arc::clone(&self.entry);
        jobs.spawn(async move { entry.leases.run(pin!(task)).await });
        Answer::Later
    }

    /// Sets the concurrency limit, unless it is already set.
    pub(crate) fn set_concurrency(&self, calls: usize) {
        self.concurrent_calls
            .permits
            .get_or_init(|| Permits::new(calls));
    }

    /// The permits for this process's concurrent calls.
    pub(crate) fn permits(&self) -> &Permits {
        self.concurrent_calls
            .permits
            .get_or_init(|| Permits::new(DEFAULT_CONCURRENCY))
    }

    /// Completes when a concurrent call panics. The caller must then terminate the process.
    pub(crate) fn concurrent_panic(&self) -> impl Future<Output = Term> + use<> {
        let panic = Arc::clone(self.concurrent_calls.panic.get_or_init(Arc::default));
        async move { panic.wait().await.clone() }
    }

    /// Cancels the concurrent calls, after a panic.
    pub(crate) async fn cancel_calls(&self) {
        self.concurrent_calls.running.lock().await.take();
    }

    /// Waits for all concurrent calls to finish before the process stops. Fails if one of them
    /// panics.
    pub(crate) async fn join_calls(&self) -> Result<(), Term> {
        self.permits().free.close();
        let mut result = Ok(());
        if let Some(jobs) = &mut *self.concurrent_calls.running.lock().await {
            while let Some(finished) = jobs.join_next().await {
                result = result.and(finished.unwrap_or(Ok(())));
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::epmd::EpmdMode;
    use crate::node::Node;
    use crate::node::error::CallError;
    use crate::node::gen_server::GenServer;
    use crate::setup::{Config, Cookie};

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// On `None`, replies and stops. Otherwise runs a concurrent call that waits until the server
    /// is stopping, then replies or panics as requested.
    struct StoppingServer;

    impl GenServer for StoppingServer {
        type Call = Option<bool>;
        type Cast = ();
        type Reply = u8;

        fn concurrent_calls(&self) -> usize {
            1
        }

        async fn handle_call(
            &mut self,
            panics: Option<bool>,
            from: &ReplyTo,
            process: &Process,
        ) -> Answer<u8> {
            let Some(panics) = panics else {
                return Answer::ReplyAndStop(2, Term::atom("normal"));
            };
            let free = Arc::clone(&process.permits().free);
            let reply = async move {
                // This call holds the only permit, so `acquire` returns only when the server stops.
                assert!(free.acquire().await.is_err());
                assert!(!panics, "as the test asked");
                1
            };
            process.reply_concurrently(from, reply).await
        }
    }

    #[tokio::test]
    async fn final_reply_survives_concurrent_calls() {
        let config = Config::new("a@127.0.0.1", Cookie::new("secret")).epmd(EpmdMode::None, 0);
        let node = Node::start(config).await.unwrap();
        for panics in [false, true] {
            let server = node.start_anonymous_server(StoppingServer).await.unwrap();
            let requests = [Some(panics), None];
            let call = |request| node.call::<_, u8>(&server, request, TIMEOUT);
            let (concurrent, last) = tokio::join!(call(&requests[0]), call(&requests[1]));
            assert_eq!(last.unwrap(), 2);
            match concurrent {
                Ok(reply) => assert_eq!((reply, panics), (1, false)),
                Err(CallError::Exit(reason)) => {
                    let panic = [Term::atom("panic"), Term::from("as the test asked")];
                    assert_eq!((reason, panics), (Term::tuple(panic), true));
                }
                Err(error) => panic!("{error}"),
            }
        }
        node.stop().await;
    }
}
