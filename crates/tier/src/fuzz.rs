//! Fuzz entries: each takes bytes from outside and must neither panic nor allocate beyond what they can justify.

use weir_budget::{Budget, Holder};

use crate::metadata::SegmentTable;
use crate::metadata::record::{self, Change};
use crate::segment::{batches, indexes};

/// Fuzzes the decoding of a value of `__remote_log_metadata`, and lookups in the table that it builds.
pub fn fuzz_metadata_record(data: &[u8]) {
    let Ok(Some(record)) = record::decode(data) else { return };
    let Change::Added(mut segment, epochs) = record.change else { return };
    let Ok(lease) = Budget::root("fuzz", 1 << 30).try_lease(0, Holder::default()) else { return };
    let mut table = SegmentTable::new(lease);
    segment.state = crate::metadata::SegmentState::CopyFinished;
    if table.add(segment, &epochs).is_ok() {
        let end = table.copied_end(segment.start_offset, &epochs);
        assert!((segment.start_offset..=segment.end_offset + 1).contains(&end));
        table.epochs_below(end, i32::MAX);
    }
}

/// Fuzzes an object of a remote segment, read as batches and as each kind of index.
pub fn fuzz_remote_segment(data: &[u8]) {
    let read = |out: &mut [u8], at: u64| {
        let bytes =
            data.get(at as usize..at as usize + out.len()).ok_or(std::io::ErrorKind::UnexpectedEof)?;
        out.copy_from_slice(bytes);
        Ok(())
    };
    let length = data.len() as u64;
    if let Ok(verified) = batches::verify(&read, length, &(0..i64::MAX), true) {
        assert!(verified.bytes <= length);
    }
    let _ = indexes::position_before(&read, length, 0, 100);
    let _ = indexes::offset_before(&read, length, 0, 100);
    let mut aborted = indexes::AbortedSearch::new(0..100, vec![0, 1], 8);
    let _ = aborted.scan(&read, length, 0, &(0..i64::MAX));
}
