//! The body of a batch being appended: in memory or in a spool file.

use std::io::{self, IoSlice};

use weir_protocol::records::BatchHeader;

use crate::error::StorageError;
use crate::fs::disk::Disk;
use crate::fs::file_handles::FileHandle;
use crate::fs::spool::Spool;
use crate::producer::control::{ControlMarker, MARKER_WINDOW_BYTES};

#[derive(Clone, Copy)]
pub(super) enum Body<'a> {
    Memory(&'a [IoSlice<'a>]),
    Spooled(&'a Spool),
}

impl Body<'_> {
    pub(super) fn size_bytes(self) -> u64 {
        match self {
            Self::Memory(slices) => slices.iter().map(|slice| slice.len() as u64).sum(),
            Self::Spooled(spool) => spool.len(),
        }
    }

    /// The transaction marker, if this is a control batch that has one.
    pub(super) fn marker(self, header: &BatchHeader) -> Result<Option<ControlMarker>, StorageError> {
        if !header.is_control() || !header.has_producer_id() {
            return Ok(None);
        }
        let mut prefix = [0; MARKER_WINDOW_BYTES];
        let length = match self {
            Self::Memory(slices) => io::Write::write_vectored(&mut &mut prefix[..], slices).unwrap_or(0),
            Self::Spooled(spool) => spool.read_at(&mut prefix, 0)?,
        };
        Ok(ControlMarker::parse(&prefix[..length], header.base_timestamp))
    }

    /// Writes the batch's `header`, followed by this body, to the file `target` at `position`.
    pub(super) fn write(
        self,
        disk: &Disk,
        target: &FileHandle,
        header: &[u8],
        position: u64,
    ) -> io::Result<()> {
        match self {
            Self::Memory(slices) => {
                disk.write_slices_at(target.file(), target.path(), header, slices, position)
            }
            Self::Spooled(spool) => {
                disk.write_all_at(target.file(), target.path(), header, position)?;
                spool.copy_to(target, position + header.len() as u64)
            }
        }
    }
}
