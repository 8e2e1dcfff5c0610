//! A global allocator that counts for the whole process.
#![expect(
    unsafe_code,
    reason = "a global allocator cannot be written without it"
)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};

/// What all threads allocated during some work.
#[derive(Clone, Copy)]
pub(crate) struct Usage {
    /// The most that was held at once, beyond what was held before.
    pub(crate) peak_bytes: usize,
    /// What was still held afterwards.
    pub(crate) retained_bytes: usize,
    pub(crate) allocated_bytes: usize,
    pub(crate) allocations: usize,
}

pub(crate) fn measure<T>(work: impl FnOnce() -> T) -> Usage {
    let before = ALLOCATOR.held_bytes.load(Ordering::Relaxed);
    ALLOCATOR.peak_bytes.store(before, Ordering::Relaxed);
    ALLOCATOR.allocated_bytes.store(0, Ordering::Relaxed);
    ALLOCATOR.allocations.store(0, Ordering::Relaxed);

    drop(work());

    let after = ALLOCATOR.held_bytes.load(Ordering::Relaxed);
    Usage {
        peak_bytes: ALLOCATOR.peak_bytes.load(Ordering::Relaxed) - before,
        retained_bytes: after.saturating_sub(before),
        allocated_bytes: ALLOCATOR.allocated_bytes.load(Ordering::Relaxed),
        allocations: ALLOCATOR.allocations.load(Ordering::Relaxed),
    }
}

struct Counting {
    held_bytes: AtomicUsize,
    peak_bytes: AtomicUsize,
    allocated_bytes: AtomicUsize,
    allocations: AtomicUsize,
}

#[global_allocator]
static ALLOCATOR: Counting = Counting {
    held_bytes: AtomicUsize::new(0),
    peak_bytes: AtomicUsize::new(0),
    allocated_bytes: AtomicUsize::new(0),
    allocations: AtomicUsize::new(0),
};

impl Counting {
    fn grow(&self, bytes: usize) {
        let held = self.held_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        self.peak_bytes.fetch_max(held, Ordering::Relaxed);
        self.allocated_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.allocations.fetch_add(1, Ordering::Relaxed);
    }

    fn shrink(&self, bytes: usize) {
        self.held_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

// SAFETY: every call is passed on to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        self.grow(layout.size());
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        self.shrink(layout.size());
        // SAFETY: the pointer came from `alloc` above, hence from the system.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        self.grow(new_size);
        self.shrink(layout.size());
        // SAFETY: the pointer came from `alloc` above, hence from the system.
        unsafe { System.realloc(pointer, layout, new_size) }
    }
}
