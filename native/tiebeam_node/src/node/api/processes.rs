//! Local processes and registered names.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;

use tiebeam_wire::{Atom, Pid, Reference, Term};

use crate::node::admission::Admission;
use crate::node::connection::Urgency;
use crate::node::error::SpawnError;
use crate::node::process::entry::Entry;
use crate::node::process::mailbox::Mailbox;
use crate::node::process::{Process, ThreadProcess};
use crate::node::runtime::Running;
use crate::node::{Node, Outcome, PendingRequest};
use crate::util::panic::caught;

impl Node {
    /// Creates a process, registered locally as `name`.
    pub fn spawn(&self, name: &str) -> Result<Process, SpawnError> {
        let process = self.spawn_anonymous()?;
        process.register(name)?;
        Ok(process)
    }

    /// Creates an unregistered process.
    pub fn spawn_anonymous(&self) -> Result<Process, SpawnError> {
        let (entry, receiver) = self.router().new_task_process()?;
        Ok(Process::new(self.clone(), entry, receiver, false))
    }

    /// Creates a process with a blocking mailbox, for use on an OS thread.
    pub fn spawn_thread_process(&self) -> Result<ThreadProcess, SpawnError> {
        let (mailbox, receiver) = Mailbox::thread(self.router().limits());
        let entry = self
            .router()
            .add_process(mailbox, self.router().group_leader())?;
        Ok(ThreadProcess::new(self.clone(), entry, receiver))
    }

    /// Runs a process in a task until its future completes. The future returns the exit reason
    /// (`Ok` is `normal`); a panic exits with `{panic, Text}`. Killing the process cancels the
    /// task.
    pub fn run<F>(&self, mut process: Process, body: impl FnOnce(Process) -> F) -> Pid
    where
        F: Future<Output = Result<(), Term>> + Send + 'static,
    {
        let entry = Arc::clone(process.entry());
        let pid = entry.pid.clone();
        process.set_managed();
        self.run_entry(&entry, reason_of(body(process)));
        pid
    }

    /// Like [`Node::run`], for a system [service](crate::node::runtime::Runtime::serve), which
    /// other nodes cannot terminate.
    pub(crate) fn serve<F>(&self, mut process: Process, body: impl FnOnce(Process) -> F) -> Pid
    where
        F: Future<Output = Result<(), Term>> + Send + 'static,
    {
        let entry = Arc::clone(process.entry());
        let pid = entry.pid.clone();
        process.guard();
        process.refuse_system_messages();
        process.set_managed();
        let task = self.process_task(&entry, reason_of(body(process)));
        let task = self.runtime().serve(task);
        attach_task(&entry, Running::Service(task.abort_handle()));
        pid
    }

    /// Spawns the future of a process. Its output is the exit reason.
    fn run_entry(&self, entry: &Arc<Entry>, future: impl Future<Output = Term> + Send + 'static) {
        let task = self.runtime().work(self.process_task(entry, future));
        attach_task(entry, Running::Work(task));
    }

    /// Like [`Node::run_entry`], for an admitted call. The permit outlives the process, whose exit
    /// signal may carry the result.
    pub(super) fn run_call(
        &self,
        entry: &Arc<Entry>,
        Admission { lane, permit }: Admission,
        future: impl Future<Output = Term> + Send + 'static,
    ) {
        let task = self.process_task(entry, future);
        let task = self.runtime().work_in(lane, async move {
            task.await;
            drop(permit);
        });
        attach_task(entry, Running::Work(task));
    }

    /// Wraps the future of a process, so that the process exits when it completes or panics.
    fn process_task(
        &self,
        entry: &Arc<Entry>,
        future: impl Future<Output = Term> + Send + 'static,
    ) -> impl Future<Output = ()> + Send + 'static {
        let (router, entry) = (Arc::clone(self.router()), Arc::clone(entry));
        async move {
            let result = entry.leases.run(pin!(caught(future))).await;
            router.exit(&entry, result.unwrap_or_else(|panic| panic));
        }
    }

    /// Looks up a locally registered name.
    pub fn whereis(&self, name: &str) -> Option<Pid> {
        let entry = self.router().whereis(&Atom::new(name).ok()?)?;
        Some(entry.pid.clone())
    }

    /// Whether the name belongs to a system process.
    pub(crate) fn is_guarded(&self, name: &Atom) -> bool {
        let entry = self.router().whereis(name);
        entry.is_some_and(|entry| entry.mailbox.is_guarded())
    }

    /// Unregisters a name. Returns false if it was not registered.
    pub fn unregister(&self, name: &str) -> bool {
        Atom::new(name).is_ok_and(|name| self.router().unregister(&name))
    }

    /// Lists the locally registered names.
    pub fn registered(&self) -> Vec<Atom> {
        self.router().registered()
    }

    /// Lists the processes of this node.
    pub fn processes(&self) -> Vec<Pid> {
        self.router().processes()
    }

    /// Whether `pid` is a live local process.
    pub fn is_process_alive(&self, pid: &Pid) -> bool {
        self.router().is_alive(pid)
    }

    /// Waits for a process to exit, and returns the reason: `noproc` if it had already exited, or
    /// `noconnection` if its node is unreachable.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_for_exit(&self, pid: &Pid) -> Term {
        let router = self.router();
        let pending = PendingRequest::new(router, router.caller(), pid.node.clone());
        pending.monitor(pid.into(), Urgency::Required);
        match pending.outcome().await {
            Some(Outcome::Down(reason)) => reason,
            // A monitor only ever yields `Down`, or nothing if this node stops.
            Some(Outcome::Reply(_) | Outcome::Refused(_)) | None => Term::atom("noproc"),
        }
    }

    /// The number of signals queued in a local process's mailbox.
    pub fn mailbox_len(&self, pid: &Pid) -> Option<usize> {
        Some(self.router().process(pid)?.mailbox.len())
    }

    /// The node's group leader: the process that handles the output of functions that this node
    /// spawns remotely.
    pub fn group_leader(&self) -> Pid {
        self.router().group_leader()
    }

    /// Creates a reference that is unique in the cluster.
    pub fn make_reference(&self) -> Reference {
        self.router().make_reference()
    }
}

/// Awaits the future of a process, and converts its result to an exit reason.
fn reason_of(task: impl Future<Output = Result<(), Term>>) -> impl Future<Output = Term> {
    // Each `async` wrapper holds two or three copies of the future that it awaits.
    let task = Box::pin(task);
    async move { task.await.err().unwrap_or_else(|| Term::atom("normal")) }
}

/// Attaches a task to its process, so that the task is cancelled when the process exits.
fn attach_task(entry: &Entry, task: Running) {
    let mut state = entry.state();
    if state.exited.is_none() {
        state.task = Some(task);
    } else {
        drop(state);
        task.cancel();
    }
}
