//! Tests of the NIF's allocator, which is the global allocator of this binary. Only a VM has the
//! allocator below it, so this crate stands in for `rustler`.
#![cfg(target_os = "linux")]

extern crate self as rustler;

#[path = "../../tiebeam_nif/src/allocator.rs"]
mod allocator;

use std::alloc::{GlobalAlloc, Layout, System, alloc, dealloc, realloc};
use std::cell::Cell;
use std::{process, slice, thread};

const MAX_SMALL_BYTES: usize = 112;
const MAX_FREE: usize = 1024;
const LARGE_BYTES: usize = 32 * 1024 * 1024;

/// Room for a block's layout, before the block. No test needs a greater alignment.
const HEADER_BYTES: usize = 128;

thread_local! {
    /// Number of blocks that this thread has allocated in the VM, and freed there.
    static CALLS: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
}

/// Counts its calls, and aborts if a block is freed with another layout than it was allocated with.
struct EnifAllocator;

fn with_header(layout: Layout) -> Layout {
    Layout::from_size_align(HEADER_BYTES + layout.size(), HEADER_BYTES).unwrap()
}

// SAFETY: each block is the end of one of the system's, which is aligned for the header.
unsafe impl GlobalAlloc for EnifAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        CALLS.set((CALLS.get().0 + 1, CALLS.get().1));
        unsafe {
            let header = System.alloc(with_header(layout));
            header.cast::<Layout>().write(layout);
            header.add(HEADER_BYTES)
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        CALLS.set((CALLS.get().0, CALLS.get().1 + 1));
        unsafe {
            let header = block.sub(HEADER_BYTES);
            if header.cast::<Layout>().read() != layout {
                process::abort();
            }
            System.dealloc(header, with_header(layout));
        }
    }
}

/// Returns the number of allocations and deallocations that reach the VM during `work`.
fn calls(work: impl FnOnce()) -> (usize, usize) {
    let before = CALLS.get();
    work();
    let after = CALLS.get();
    (after.0 - before.0, after.1 - before.1)
}

/// A block whose bytes all have one value, which is checked when it is freed.
struct Block {
    address: *mut u8,
    layout: Layout,
    value: u8,
}

// SAFETY: a block owns its memory.
unsafe impl Send for Block {}

impl Block {
    fn new(size: usize, align: usize, value: u8) -> Self {
        let layout = Layout::from_size_align(size, align).unwrap();
        // SAFETY: no test asks for an empty block.
        let address = unsafe { alloc(layout) };
        assert_eq!(address.addr() % align, 0);
        unsafe { address.write_bytes(value, size) };
        Self {
            address,
            layout,
            value,
        }
    }

    fn resize(&mut self, size: usize) {
        let kept = size.min(self.layout.size());
        // SAFETY: the block has this layout, and the added bytes are written before any read.
        unsafe {
            self.address = realloc(self.address, self.layout, size);
            self.address.add(kept).write_bytes(self.value, size - kept);
        }
        self.layout = Layout::from_size_align(size, self.layout.align()).unwrap();
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        // SAFETY: all bytes have been written, and the block has this layout.
        let bytes = unsafe { slice::from_raw_parts(self.address, self.layout.size()) };
        assert!(bytes.iter().all(|&byte| byte == self.value));
        unsafe { dealloc(self.address, self.layout) };
    }
}

fn blocks(count: usize, size: usize) -> Vec<Block> {
    (0..count).map(|n| Block::new(size, 1, n as u8)).collect()
}

#[test]
fn a_freed_block_serves_each_size_of_its_class_and_no_other() {
    for freed in 1..=MAX_SMALL_BYTES {
        for wanted in 1..=MAX_SMALL_BYTES + 1 {
            for align in [1, 8] {
                let address = Block::new(freed, 1, 1).address;
                let is_reused = Block::new(wanted, align, 2).address == address;
                let is_same_class = freed.div_ceil(8) == wanted.div_ceil(8);
                assert_eq!(is_reused, is_same_class, "{freed} and {wanted} bytes");
            }
        }
    }
}

#[test]
fn each_class_keeps_blocks_up_to_the_limit() {
    for size in (8..=MAX_SMALL_BYTES).step_by(8) {
        let mut held = blocks(MAX_FREE + 10, size);
        assert_eq!(calls(|| held.clear()), (0, 10), "{size} bytes");

        let refill = (0..MAX_FREE + 3).map(|n| Block::new(size, 1, n as u8));
        assert_eq!(calls(|| held.extend(refill)), (3, 0), "{size} bytes");
    }
}

#[test]
fn a_block_joins_the_list_of_the_thread_that_frees_it() {
    for size in (8..=MAX_SMALL_BYTES).step_by(8) {
        let mut foreign = blocks(MAX_FREE + 10, size);
        let last_kept = foreign[MAX_FREE - 1].address.addr();

        let other = thread::spawn(move || {
            let _emptied = blocks(MAX_FREE, size);
            assert_eq!(calls(|| foreign.clear()), (0, 10), "{size} bytes");
            assert_eq!(Block::new(size, 1, 1).address.addr(), last_kept);
        });
        other.join().unwrap();
        assert_ne!(Block::new(size, 1, 1).address.addr(), last_kept);
    }
}

#[test]
fn larger_and_more_aligned_blocks_are_not_kept() {
    let layouts = [(MAX_SMALL_BYTES + 1, 1), (16, 16), (LARGE_BYTES - 1, 1)];
    for (size, align) in layouts {
        assert_eq!(calls(|| drop(Block::new(size, align, 1))), (1, 1));
    }
    assert_eq!(calls(|| drop(Block::new(LARGE_BYTES, 1, 1))), (0, 0));
}

#[test]
fn a_resized_block_keeps_its_bytes() {
    let sizes = [1, 8, 9, MAX_SMALL_BYTES, MAX_SMALL_BYTES + 1, 4096];
    for from in sizes {
        for to in sizes {
            Block::new(from, 1, 7).resize(to);
        }
    }
    let mut block = Block::new(8, 1, 7);
    block.resize(LARGE_BYTES);
    block.resize(8);
}
