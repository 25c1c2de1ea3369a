//! The standard library's threads, and its locks without poisoning.
//!
//! A panic ends one process or one connection, and the node keeps running, so a lock that was held
//! at the time must stay usable. Keep the guarded state consistent wherever code can panic.
//!
//! `parking_lot` does not poison either, but its locks are not `RefUnwindSafe`, and public types
//! such as [`CircuitBreaker`](crate::CircuitBreaker) are.

use std::sync::{self, PoisonError};
use std::time::Duration;

use tiebeam_core::Setting;

pub(crate) use std::sync::{MutexGuard, RwLockReadGuard, RwLockWriteGuard};
// The scheduler's model test replaces this module.
pub(crate) use std::thread::Builder as ThreadBuilder;

/// The stack size of a main thread on Linux and macOS, where user code is usually tried first.
const USER_STACK_SIZE: usize = 8 << 20;

/// The stack size of a thread that runs user code, which `RUST_MIN_STACK` can raise. Only the used
/// part takes memory.
pub(crate) fn user_stack_size() -> usize {
    let requested = std::env::var("RUST_MIN_STACK").unwrap_or_default();
    USER_STACK_SIZE.max(Setting::trim(&requested).parse().unwrap_or(0))
}

#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(sync::Mutex<T>);

impl<T> Mutex<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(sync::Mutex::new(value))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Default)]
pub(crate) struct RwLock<T>(sync::RwLock<T>);

impl<T> RwLock<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(sync::RwLock::new(value))
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub(crate) struct Condvar(sync::Condvar);

impl Condvar {
    pub(crate) const fn new() -> Self {
        Self(sync::Condvar::new())
    }

    pub(crate) fn wait<'a, T>(&self, guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
        self.0.wait(guard).unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn wait_timeout<'a, T>(
        &self,
        guard: MutexGuard<'a, T>,
        timeout: Duration,
    ) -> MutexGuard<'a, T> {
        let result = self.0.wait_timeout(guard, timeout);
        result.unwrap_or_else(PoisonError::into_inner).0
    }

    pub(crate) fn notify_one(&self) {
        self.0.notify_one();
    }

    pub(crate) fn notify_all(&self) {
        self.0.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{catch_unwind, resume_unwind};

    use super::*;

    #[test]
    fn locks_stay_usable_after_panic() {
        let (mutex, rw_lock) = (Mutex::new(1), RwLock::new(2));
        let panicked = catch_unwind(|| {
            let _guards = (mutex.lock(), rw_lock.write());
            resume_unwind(Box::new(()));
        });
        assert!(panicked.is_err());
        *rw_lock.write() += *mutex.lock();
        assert_eq!(*rw_lock.read(), 3);
    }
}
