//! Returns the unused part of a thread's stack to the kernel. Otherwise a stack keeps every page that its deepest call touched.
#![allow(unsafe_code, reason = "only libc knows the bounds of a stack, and madvise discards memory")]

use std::mem::MaybeUninit;
use std::ops::Range;

/// Room for the frames of [`trim`] and of the C library's `madvise`.
const MARGIN_BYTES: usize = 2048;

/// Discards the pages of this thread's stack below the current call. The next call that needs them gets new pages.
#[inline(never)]
pub(super) fn trim() {
    let page_bytes = rustix::param::page_size();
    let frame = (&raw const page_bytes).addr();
    // The main thread's stack is not mapped in advance, so another mapping may lie within its bounds.
    if rustix::thread::gettid() == rustix::process::getpid() {
        return;
    }
    let Some(stack) = bounds().filter(|it| it.contains(&frame)) else { return };
    let unused = stack.start.next_multiple_of(page_bytes)..(frame - MARGIN_BYTES) / page_bytes * page_bytes;
    // SAFETY: the pages belong to this thread's stack, which grows downward. This function is never inlined, so its callers'
    // frames are above `frame`, and the margin covers its own and that of `madvise`. A failure only leaves pages resident.
    unsafe { libc::madvise(unused.start as *mut libc::c_void, unused.len(), libc::MADV_DONTNEED) };
}

/// The addresses of this thread's stack.
fn bounds() -> Option<Range<usize>> {
    let mut attributes = MaybeUninit::uninit();
    let (mut start, mut bytes) = (std::ptr::null_mut(), 0);
    // SAFETY: the attributes are read and destroyed only after the first call has initialized them.
    unsafe {
        if libc::pthread_getattr_np(libc::pthread_self(), attributes.as_mut_ptr()) != 0 {
            return None;
        }
        let code = libc::pthread_attr_getstack(attributes.as_ptr(), &raw mut start, &raw mut bytes);
        libc::pthread_attr_destroy(attributes.as_mut_ptr());
        (code == 0).then(|| start.addr()..start.addr() + bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    fn resident_bytes() -> usize {
        let (stack, page_bytes) = (bounds().unwrap(), rustix::param::page_size());
        let mut pages = vec![0; stack.len().div_ceil(page_bytes)];
        // SAFETY: the vector has one byte for each page of the range.
        assert_eq!(unsafe { libc::mincore(stack.start as *mut _, stack.len(), pages.as_mut_ptr()) }, 0);
        pages.iter().filter(|it| *it & 1 == 1).count() * page_bytes
    }

    #[inline(never)]
    fn touch_a_mebibyte() {
        black_box(&mut [1_u8; 1 << 20]);
    }

    fn trim_at_each_depth(depth: u64) {
        let mut local = [depth; 3];
        black_box(&mut local);
        trim();
        if depth > 1 {
            trim_at_each_depth(depth - 1);
        }
        assert_eq!(*black_box(&mut local), [depth; 3]);
    }

    #[test]
    fn the_pages_of_a_finished_call_are_returned() {
        let thread = std::thread::Builder::new().stack_size(4 << 20).spawn(|| {
            touch_a_mebibyte();
            let before = resident_bytes();
            trim();
            (before, resident_bytes())
        });
        let (before, after) = thread.unwrap().join().unwrap();
        assert!(before >= 1 << 20 && after <= 256 << 10, "{before} bytes before, and {after} after");
    }

    #[test]
    fn live_frames_stay_intact_at_each_depth() {
        std::thread::spawn(|| trim_at_each_depth(2000)).join().unwrap();
    }
}
