//! The temporary file that holds the graph. It has no name, so nothing remains after any kind of exit.
//!
//! Mapping a file and viewing its bytes as numbers are the only reasons for the `unsafe` code here.
#![allow(unsafe_code)]

use std::io::{self, Read};

use memmap2::MmapMut;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::temporary;

/// Zeroed memory that the kernel can write to disk, so it does not count as anonymous memory.
pub(super) struct Scratch(MmapMut);

impl Scratch {
    /// Creates a temporary file and maps it into memory. It reserves all disk blocks at once, because a full disk would
    /// otherwise end the process with SIGBUS.
    pub(super) fn new(bytes: u64) -> io::Result<Self> {
        let mut file = temporary::file()?;
        temporary::check_space(&file, bytes)?;
        match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
            Err(Errno::OPNOTSUPP) => io::copy(&mut io::repeat(0).take(bytes), &mut file).map(drop)?,
            other => other?,
        }
        // SAFETY: the file has no name and its descriptor is closed below, so nothing else can change or shorten it.
        unsafe { MmapMut::map_mut(&file) }.map(Self)
    }

    /// Splits the memory-mapped scratch file into two slices: `wide` 64-bit integers, and the rest as 32-bit integers.
    pub(super) fn split(&mut self, wide: usize) -> (&mut [u64], &mut [u32]) {
        let (first, rest) = self.0.split_at_mut(wide * 8);
        // SAFETY: every bit pattern is a valid integer. A mapping starts at a page boundary, so no prefix is cut off.
        unsafe { (first.align_to_mut().1, rest.align_to_mut().1) }
    }
}
