//! The scheduler's dependencies, on Shuttle's primitives.

use std::cell::Cell;

/// Shuttle's threads share one OS thread, and its `LocalKey` lacks `get` and `set`.
macro_rules! thread_local {
    ($($(#[$doc:meta])* static $name:ident: Cell<$type:ty> = const { $value:expr };)*) => {$(
        static $name: crate::shims::LocalCell<$type> = {
            shuttle::thread_local!(static KEY: Cell<$type> = $value);
            crate::shims::LocalCell(&KEY)
        };
    )*};
}

pub struct LocalCell<T: 'static>(pub &'static shuttle::thread::LocalKey<Cell<T>>);

impl<T: Copy> LocalCell<T> {
    pub fn get(&self) -> T {
        self.0.with(Cell::get)
    }

    pub fn set(&self, value: T) {
        self.0.with(|cell| cell.set(value));
    }
}

pub mod runtime {
    pub struct Handle;

    impl Handle {
        pub fn block_on<F: Future>(&self, future: F) -> F::Output {
            shuttle::future::block_on(future)
        }
    }
}

pub mod task {
    pub fn block_in_place<T>(function: impl FnOnce() -> T) -> T {
        function()
    }
}

pub mod util {
    pub mod deferred_log {
        pub fn install() {}
    }

    pub mod log {
        pub use tracing::{error, warn};
    }

    pub mod panic {
        pub fn log_panic(_: &dyn std::any::Any) {}
    }

    pub mod paused_clock {
        #[derive(Default)]
        pub struct Pacer;

        impl Pacer {
            pub fn start(&mut self, _: &crate::runtime::Handle) {}
            pub fn stop(&mut self) {}
            pub fn set_paused(&mut self) {}
        }
    }

    pub mod sync {
        use std::ops::{Deref, DerefMut};
        use std::time::Duration;

        use shuttle::sync;
        pub use shuttle::thread::Builder as ThreadBuilder;

        pub fn user_stack_size() -> usize {
            256 << 10
        }

        #[derive(Default)]
        pub struct Mutex<T>(sync::Mutex<T>);

        impl<T> Mutex<T> {
            pub fn lock(&self) -> MutexGuard<'_, T> {
                MutexGuard(self.0.lock().unwrap(), self)
            }
        }

        pub struct MutexGuard<'a, T>(sync::MutexGuard<'a, T>, &'a Mutex<T>);

        impl<T> Deref for MutexGuard<'_, T> {
            type Target = T;

            fn deref(&self) -> &T {
                &self.0
            }
        }

        impl<T> DerefMut for MutexGuard<'_, T> {
            fn deref_mut(&mut self) -> &mut T {
                &mut self.0
            }
        }

        pub struct Condvar(sync::Condvar);

        impl Condvar {
            pub fn new() -> Self {
                Self(sync::Condvar::new())
            }

            pub fn wait<'a, T>(&self, guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
                MutexGuard(self.0.wait(guard.0).unwrap(), guard.1)
            }

            /// Shuttle's own timeouts never expire. This one can expire at any step.
            pub fn wait_timeout<'a, T>(
                &self,
                guard: MutexGuard<'a, T>,
                _: Duration,
            ) -> MutexGuard<'a, T> {
                drop(guard.0);
                shuttle::thread::yield_now();
                guard.1.lock()
            }

            pub fn notify_one(&self) {
                self.0.notify_one();
            }

            pub fn notify_all(&self) {
                self.0.notify_all();
            }
        }
    }
}
