//! Values that can be computed again, and so give way when memory is scarce.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::stack::with_stack;

/// Keeps a value alive until this is dropped, or until any session needs the value's memory.
#[derive(Debug)]
pub struct Evictable {
    value: Mutex<Option<Box<dyn Any + Send>>>,
    is_referenced: AtomicBool,
}

impl Evictable {
    pub(super) fn new(value: Box<dyn Any + Send>) -> Arc<Self> {
        Arc::new(Self {
            value: Mutex::new(Some(value)),
            is_referenced: AtomicBool::new(false),
        })
    }

    /// Notes a use, so that idle values are evicted before this one.
    pub fn touch(&self) {
        self.is_referenced.store(true, Relaxed);
    }
}

/// The evictable values that count against one limit, in the order of the second-chance algorithm.
#[derive(Debug, Default)]
pub(crate) struct EvictionQueue(Mutex<VecDeque<Weak<Evictable>>>);

impl EvictionQueue {
    pub(super) fn push(&self, value: &Arc<Evictable>) {
        let mut entries = self.0.lock();
        if entries.len() == entries.capacity() {
            entries.retain(|entry| entry.strong_count() > 0);
            // With as many free places as live entries, this sweep takes amortized constant time.
            let live = entries.len();
            entries.reserve(live);
        }
        entries.push_back(Arc::downgrade(value));
    }

    /// Evicts values while `is_scarce` holds. No lock is held while one is dropped.
    #[cold]
    pub(super) fn evict_while(&self, is_scarce: impl Fn() -> bool) {
        let mut second_chances = self.0.lock().len();
        while is_scarce() {
            let Some(oldest) = self.0.lock().pop_front() else {
                return;
            };
            let Some(oldest) = oldest.upgrade() else { continue };
            if second_chances > 0 && oldest.is_referenced.swap(false, Relaxed) {
                second_chances -= 1;
                self.push(&oldest);
                continue;
            }
            let value = oldest.value.lock().take();
            with_stack(|| drop(value));
        }
    }
}
