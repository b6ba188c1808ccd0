//! Checks the lock-free orderings between appends and reads with loom, which tries every result that the memory model allows.
//!
//! `log` compiles the product's own files, and the modules here give them loom's types.

#[expect(dead_code, reason = "the tests use only the lock-free parts")]
mod log;

mod error {
    pub(crate) type StorageError = ();
}

mod sync {
    use loom::sync::MutexGuard;
    pub(crate) use loom::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

    #[derive(Debug, Default)]
    pub(crate) struct Mutex<T>(loom::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Self {
            Self(loom::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            self.0.lock().unwrap()
        }
    }

    #[derive(Debug, Default)]
    pub(crate) struct Condvar(loom::sync::Condvar);

    impl Condvar {
        pub(crate) fn wait<'a, T>(&self, guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
            self.0.wait(guard).unwrap()
        }

        pub(crate) fn notify_all(&self) {
            self.0.notify_all();
        }
    }

    /// The order of locks is checked elsewhere.
    pub(crate) mod rank {
        pub(crate) const SYNC_TURN: u8 = 0;

        #[derive(Debug)]
        pub(crate) struct Held<const R: u8>;

        impl<const R: u8> Held<R> {
            pub(crate) fn new() -> Self {
                Self
            }
        }

        pub(crate) fn check(_rank: u8, _is_recursive: bool) {}
    }
}
