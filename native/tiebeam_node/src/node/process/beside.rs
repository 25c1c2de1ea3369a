//! Concurrent call handling within a process.

use std::future::Future;
use std::sync::{Arc, OnceLock};

use serde::Serialize;
use tiebeam_wire::Term;
use tokio::sync::{Mutex, Semaphore};

use crate::node::gen_server::{Answer, reply, reply_term};
use crate::node::process::{Process, ReplyTo, under_lease};
use crate::node::runtime::Jobs;
use crate::util::panic::caught;

/// Default maximum number of concurrent calls per server.
pub(crate) const CALLS: usize = 100;

/// The concurrent calls in progress. Dropping this cancels them.
#[derive(Default)]
pub(super) struct Beside {
    places: OnceLock<Places>,
    /// `None` until the first call. An error is a panic that occurred while the server was
    /// stopping.
    answering: Mutex<Option<Jobs<Result<(), Term>>>>,
}

/// The concurrency limit and its available permits.
#[derive(Clone)]
pub(crate) struct Places {
    limit: usize,
    free: Arc<Semaphore>,
}

impl Places {
    fn new(limit: usize) -> Self {
        let limit = limit.clamp(1, Semaphore::MAX_PERMITS);
        Self {
            limit,
            free: Arc::new(Semaphore::new(limit)),
        }
    }

    /// The number of calls in progress.
    pub(crate) fn taken(&self) -> usize {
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
    ///         process.answer_beside(from, price).await
    ///     }
    /// }
    /// ```
    ///
    /// # Cancel safety
    /// Dropping the future before it completes drops `answer`.
    #[doc(alias = "reply_concurrently")]
    pub async fn answer_beside<R, F>(&self, from: &ReplyTo, answer: F) -> Answer<R>
    where
        R: Serialize + Send + 'static,
        F: Future<Output = R> + Send + 'static,
    {
        let free = Arc::clone(&self.places().free);
        // This fails only when the server stops.
        let place = Arc::clone(&free).acquire_owned().await.ok();
        let (from, node, entry) = (from.clone(), self.node.clone(), Arc::clone(&self.entry));
        let answering = async move {
            let answered = match caught(answer).await {
                Ok(answer) => {
                    reply(from, reply_term(&answer)).await;
                    Ok(())
                }
                // A stopping server still replies to its other callers.
                Err(panic) if free.is_closed() => Err(panic),
                Err(panic) => {
                    node.router().exit(&entry, panic);
                    Ok(())
                }
            };
            drop(place);
            answered
        };
        let mut jobs = self.beside.answering.lock().await;
        let jobs = jobs.get_or_insert_with(|| self.node.runtime().jobs());
        // Reap finished jobs, so that they do not accumulate. The new call holds one of the taken
        // permits.
        while jobs.len() >= self.places().taken() && jobs.join_next().await.is_some() {}
        match self.entry.lease.get().cloned() {
            None => jobs.spawn(answering),
            lease => jobs.spawn(under_lease(lease, answering)),
        }
        Answer::Later
    }

    /// Sets the concurrency limit, unless it is already set.
    pub(crate) fn set_places(&self, calls: usize) {
        self.beside.places.get_or_init(|| Places::new(calls));
    }

    /// The permits for this process's concurrent calls.
    pub(crate) fn places(&self) -> &Places {
        self.beside.places.get_or_init(|| Places::new(CALLS))
    }

    /// Waits for all concurrent calls to finish before the process stops. Fails if one of them
    /// panics.
    pub(crate) async fn answered(&self) -> Result<(), Term> {
        self.places().free.close();
        let mut answered = Ok(());
        if let Some(jobs) = &mut *self.beside.answering.lock().await {
            while let Some(ended) = jobs.join_next().await {
                answered = answered.and(ended.unwrap_or(Ok(())));
            }
        }
        answered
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

    const SOON: Duration = Duration::from_secs(20);

    /// On `None`, replies and stops. Otherwise runs a concurrent call that waits until the server
    /// is stopping, then replies or panics as requested.
    struct Leaves;

    impl GenServer for Leaves {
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
            let free = Arc::clone(&process.places().free);
            let answer = async move {
                // This call holds the only permit, so `acquire` returns only when the server stops.
                assert!(free.acquire().await.is_err());
                assert!(!panics, "as the test asked");
                1
            };
            process.answer_beside(from, answer).await
        }
    }

    #[tokio::test]
    async fn a_server_that_stops_sends_its_last_reply_whatever_happens_beside() {
        let config = Config::new("a@127.0.0.1", Cookie::new("secret")).epmd(EpmdMode::None, 0);
        let node = Node::start(config).await.unwrap();
        for panics in [false, true] {
            let server = node.start_anonymous_server(Leaves).await.unwrap();
            let requests = [Some(panics), None];
            let call = |request| node.call::<_, u8>(&server, request, SOON);
            let (beside, last) = tokio::join!(call(&requests[0]), call(&requests[1]));
            assert_eq!(last.unwrap(), 2);
            match beside {
                Ok(answer) => assert_eq!((answer, panics), (1, false)),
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
