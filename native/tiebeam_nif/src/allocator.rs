//! The NIF's allocator: the VM's, except for snapshots and backups of a large store.
//!
//! glibc's allocator blocks a scheduler for up to 15 ms while it coalesces freed blocks. The VM's
//! keeps freed segments for seconds, which for a full store would double the peak memory. Linux
//! only, because on macOS rustler allocates before it has resolved the VM's functions.
//!
//! The VM's allocator updates a tree for each block, and a step allocates several short-lived
//! blocks per name. Each thread therefore reuses small ones. mimalloc is a little faster, but its
//! memory would be missing from `:erlang.memory/0`, and users would have to compile C.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr::NonNull;

use rustler::EnifAllocator;

/// The size from which glibc always maps a block, and unmaps it as soon as it is freed.
const LARGE_BYTES: usize = 32 * 1024 * 1024;

/// Small blocks are rounded up to a multiple of this size, and have this alignment.
const WORD_BYTES: usize = 8;

/// Number of size classes. The largest fits the key of a typical membership.
const CLASSES: usize = 14;

/// Maximum number of free blocks per size class and thread: those of one registry message.
const MAX_FREE: usize = 1024;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

thread_local! {
    /// Has no destructor, which could allocate. The VM's threads run until it exits.
    /// `try_with` therefore never fails, but unlike `with`, it is inlined.
    static FREE: [FreeList; CLASSES] = const { [const { FreeList::new() }; CLASSES] };
}

struct Allocator;

// SAFETY: a block is freed with the layout that it was allocated with, and so by the same allocator.
// All blocks of a size class have the same layout, which fits each request of that class.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: both allocators have the caller's contract.
        match size_class(layout) {
            Some((class, layout)) => match FREE.try_with(|lists| lists[class].pop()) {
                Ok(Some(block)) => block,
                _ => unsafe { EnifAllocator.alloc(layout) },
            },
            None if layout.size() >= LARGE_BYTES => unsafe { System.alloc(layout) },
            None => unsafe { EnifAllocator.alloc(layout) },
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as above. The caller no longer uses the block.
        match size_class(layout) {
            Some((class, layout)) => {
                if FREE.try_with(|lists| unsafe { lists[class].push(block) }) != Ok(true) {
                    unsafe { EnifAllocator.dealloc(block, layout) }
                }
            }
            None if layout.size() >= LARGE_BYTES => unsafe { System.dealloc(block, layout) },
            None => unsafe { EnifAllocator.dealloc(block, layout) },
        }
    }
}

/// Returns the size class of a small block, and the layout of all blocks in that class.
#[inline]
fn size_class(layout: Layout) -> Option<(usize, Layout)> {
    let words = layout.size().div_ceil(WORD_BYTES);
    let class = words.checked_sub(1)?;
    let rounded = Layout::from_size_align(words * WORD_BYTES, WORD_BYTES).ok()?;
    (class < CLASSES && layout.align() <= WORD_BYTES).then_some((class, rounded))
}

/// A stack of free blocks. Each begins with a link to the next.
struct FreeList {
    head: Cell<Link>,
    len: Cell<usize>,
}

type Link = Option<NonNull<u8>>;

impl FreeList {
    const fn new() -> Self {
        Self {
            head: Cell::new(None),
            len: Cell::new(0),
        }
    }

    /// Returns `false` if the list is full.
    ///
    /// # Safety
    ///
    /// The block must be unused, and have the size and alignment of a word or more.
    #[inline]
    unsafe fn push(&self, block: *mut u8) -> bool {
        if self.len.get() == MAX_FREE {
            return false;
        }
        let next = self.head.replace(NonNull::new(block));
        // SAFETY: a link fits into a word.
        unsafe { block.cast::<Link>().write(next) };
        self.len.set(self.len.get() + 1);
        true
    }

    #[inline]
    fn pop(&self) -> Option<*mut u8> {
        let block = self.head.get()?;
        // SAFETY: `push` has written the link, and the block has not been used since.
        self.head.set(unsafe { block.cast::<Link>().read() });
        self.len.set(self.len.get() - 1);
        Some(block.as_ptr())
    }
}
