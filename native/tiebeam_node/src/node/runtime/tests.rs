//! Scheduler tests. None depends on timing: blocked threads are released at the end.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::Runtime;
use super::scheduler::Schedulers;

/// Blocks a thread until the sender is dropped.
async fn block(until: Arc<std::sync::Mutex<mpsc::Receiver<()>>>) {
    let _ = until.lock().map(|until| until.recv());
}

#[tokio::test]
async fn blocking_task_delays_only_itself() {
    let schedulers = Schedulers::start(Handle::current(), 2).unwrap();
    let (release, released) = mpsc::channel::<()>();
    let released = Arc::new(std::sync::Mutex::new(released));
    let blocked: Vec<_> = (0..20)
        .map(|_| schedulers.spawn(block(Arc::clone(&released))))
        .collect();
    for number in 0..100 {
        assert_eq!(schedulers.spawn(async move { number }).await, number);
    }
    assert!(blocked.iter().all(|blocked| !blocked.is_finished()));
    drop(release);
    for blocked in blocked {
        blocked.await;
    }
}

/// Two tasks arrive simultaneously, and the scheduler woken for one leaves the other queued.
#[tokio::test]
#[ignore = "full tier"]
async fn blocked_threads_lose_no_tasks() {
    for _ in 0..500 {
        let schedulers = Schedulers::start(Handle::current(), 2).unwrap();
        let (release, released) = mpsc::channel::<()>();
        let released = Arc::new(std::sync::Mutex::new(released));
        let blocked = [(); 3].map(|()| schedulers.spawn(block(Arc::clone(&released))));
        schedulers.spawn(async {}).await;
        drop(release);
        for blocked in blocked {
            blocked.await;
        }
        schedulers.close();
    }
}

#[tokio::test]
async fn woken_task_does_not_wait_for_waker() {
    let schedulers = Schedulers::start(Handle::current(), 2).unwrap();
    let (request_tx, request_rx) = oneshot::channel();
    let (reply, reply_rx) = mpsc::channel();
    let other = schedulers.spawn(async move {
        // An error only means that no task is waiting for the reply.
        let _ = reply.send(request_rx.await.is_ok());
    });
    let blocked = schedulers.spawn(async move {
        // Let the other task start waiting for the request.
        tokio::task::yield_now().await;
        let _ = request_tx.send(());
        reply_rx.recv()
    });
    assert_eq!(blocked.await, Ok(true));
    other.await;
}

#[test]
fn tasks_run_in_tokio_context() {
    // The application has a single thread, which is busy while the node runs.
    let app_runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let app_runtime_id = app_runtime.handle().id();
    app_runtime.block_on(async {
        let runtime = Runtime::start().unwrap();
        let work = runtime.work(async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let dialled = tokio::spawn(tokio::net::TcpStream::connect(address));
            listener.accept().await.unwrap();
            dialled.await.unwrap().unwrap();
            Handle::current().id()
        });
        assert_eq!(work.await, app_runtime_id);
        let context_id = runtime.in_context(async { Handle::current().id() }).await;
        assert_eq!(context_id, runtime.services().id());
        // The node is dropped here, where blocking is forbidden.
    });
}

#[tokio::test]
async fn panic_propagates_to_awaiting_task() {
    let runtime = Runtime::start().unwrap();
    let work = runtime.work(async { panic!("as expected") });
    assert!(tokio::spawn(work).await.unwrap_err().is_panic());
    assert_eq!(runtime.work(async { 1 }).await, 1);
}

#[tokio::test]
async fn shutdown_drops_job_state() {
    struct Held(Arc<AtomicBool>);
    impl Drop for Held {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let runtime = Runtime::start().unwrap();
    let mut jobs = runtime.jobs();
    for _ in 0..100 {
        let dropped = Arc::new(AtomicBool::new(false));
        let (held, (holds, held_now)) = (Held(Arc::clone(&dropped)), oneshot::channel());
        jobs.spawn(async move {
            let _held = held;
            let _ = holds.send(());
            std::future::pending::<()>().await;
        });
        held_now.await.unwrap();
        jobs.shutdown().await;
        assert!(dropped.load(Ordering::Relaxed));
        assert_eq!(jobs.len(), 0);
    }
}

#[tokio::test]
async fn threads_exit_with_node() {
    let schedulers = Schedulers::start(Handle::current(), 2).unwrap();
    schedulers.spawn(async {}).await;
    schedulers.close();
    // Tasks spawned after `close` still run.
    schedulers.spawn(async {}).await;
    let deadline = std::time::Instant::now() + Duration::from_secs(60);
    while !schedulers.is_terminated() {
        assert!(std::time::Instant::now() < deadline, "threads are left");
        tokio::task::yield_now().await;
    }
}
