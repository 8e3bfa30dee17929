//! A global allocator that caches freed blocks of each small size, like glibc's `tcache`.
//!
//! Each request allocates and frees dozens of small blocks, and the default WebAssembly allocator
//! splits and coalesces blocks every time. That allocator still backs the cache, because its
//! coalescing keeps a large store compact.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr::{self, null_mut};

const ALIGN: usize = 8;
/// Number of size classes. The sizes are 4, 12, 20, … bytes, which the underlying allocator serves
/// without padding.
const CLASSES: usize = 66;
/// The bytes cached per size class. A confirm frees the blocks of a whole write batch at once, and
/// the next batch needs them again.
const CACHED_BYTES: usize = 8 << 10;

/// A stack of freed blocks, each of which starts with a pointer to the next.
struct FreeList {
    bytes: Cell<usize>,
    first: Cell<*mut u8>,
}

thread_local! {
    static FREE_LISTS: [FreeList; CLASSES] =
        const { [const { FreeList { bytes: Cell::new(0), first: Cell::new(null_mut()) } }; CLASSES] };
}

struct CachingAllocator;

#[global_allocator]
static ALLOCATOR: CachingAllocator = CachingAllocator;

/// Returns the size class of a small allocation and the layout shared by that class, or `None` if
/// it is not cached.
fn class_of(layout: Layout) -> Option<(usize, Layout)> {
    let class = Some((layout.size() + 3) / ALIGN).filter(|class| *class < CLASSES && layout.align() <= ALIGN)?;
    Some((class, Layout::from_size_align((class * ALIGN + 4).max(size_of::<*mut u8>()), ALIGN).ok()?))
}

// SAFETY: every block is allocated from and returned to `System` with its class's layout, whose
// size and alignment suffice for any request in that class, and for a pointer. A cached block is
// handed out only once.
unsafe impl GlobalAlloc for CachingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some((class, layout)) = class_of(layout) else { return unsafe { System.alloc(layout) } };
        FREE_LISTS.with(|all| {
            let (FreeList { bytes, first }, block) = (&all[class], all[class].first.get());
            if block.is_null() {
                return unsafe { System.alloc(layout) };
            }
            bytes.set(bytes.get() - layout.size());
            first.set(unsafe { block.cast::<*mut u8>().read() });
            block
        })
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let Some((class, layout)) = class_of(layout) else { return unsafe { System.dealloc(block, layout) } };
        FREE_LISTS.with(|all| {
            let FreeList { bytes, first } = &all[class];
            if bytes.get() >= CACHED_BYTES {
                return unsafe { System.dealloc(block, layout) };
            }
            bytes.set(bytes.get() + layout.size());
            unsafe { block.cast::<*mut u8>().write(first.replace(block)) };
        });
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that `size` is valid and that `block` is a live allocation
        // with `layout`.
        unsafe {
            let wanted = Layout::from_size_align_unchecked(size, layout.align());
            if class_of(layout).is_none() && class_of(wanted).is_none() {
                return System.realloc(block, layout, size);
            }
            let moved = self.alloc(wanted);
            if !moved.is_null() {
                ptr::copy_nonoverlapping(block, moved, layout.size().min(size));
                self.dealloc(block, layout);
            }
            moved
        }
    }
}
