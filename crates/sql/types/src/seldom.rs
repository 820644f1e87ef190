//! State that every statement looks at, and few change.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};

/// A mutex that readers need not lock while it still has its default value.
#[derive(Debug, Default)]
pub struct Seldom<T> {
    /// It changes under the lock.
    is_used: AtomicBool,
    value: Mutex<T>,
}

impl<T: Default> Seldom<T> {
    /// Locks the value, which counts as used from now on.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        let value = self.value.lock();
        self.is_used.store(true, Ordering::Release);
        value
    }

    /// Reads the value. `None`: it is the default.
    pub fn read<R>(&self, read: impl FnOnce(&T) -> R) -> Option<R> {
        self.is_used
            .load(Ordering::Acquire)
            .then(|| read(&self.value.lock()))
    }

    /// Applies a test that the default fails.
    pub fn is_used_and(&self, test: impl FnOnce(&T) -> bool) -> bool {
        self.read(test).unwrap_or(false)
    }

    /// Takes the value, and leaves the default.
    pub fn take(&self) -> T {
        if !self.is_used.load(Ordering::Acquire) {
            return T::default();
        }
        let mut value = self.value.lock();
        self.is_used.store(false, Ordering::Release);
        std::mem::take(&mut *value)
    }
}
