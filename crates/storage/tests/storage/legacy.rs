//! Messages of magic 0 and 1 are verified by their CRC-32, so a torn batch cannot pass for one.

use weir_storage::{Isolation, Scrubber, StorageError};

use crate::common::{Batch, Home, NOW, flip, read_all};

pub(crate) fn message(offset: i64, magic: u8) -> Vec<u8> {
    let timestamp = &NOW.to_be_bytes()[..8 * usize::from(magic)];
    let body = [&[magic, 0], timestamp, &[0xff; 4], &70_000i32.to_be_bytes(), &[7; 70_000]].concat();
    let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, &body) as u32;
    [&offset.to_be_bytes()[..], &(body.len() as i32 + 4).to_be_bytes(), &crc.to_be_bytes(), &body].concat()
}

#[test]
fn a_batch_zeroed_or_cut_from_any_header_byte_is_truncated() {
    let batch = Batch::new(2, 300, NOW);
    let whole = [batch.stored(0, 1), batch.stored(2, 1)].concat();
    for tear in 0..=61 {
        for zeroed in [false, true] {
            let mut torn = batch.stored(4, 1);
            if zeroed {
                torn[tear..].fill(0)
            } else {
                torn.truncate(tear)
            }
            let home = Home::default();
            home.write_segment(0, &[&whole[..], &torn].concat());
            let log = home.open(false);
            assert_eq!(
                (log.log_end_offset().get(), log.size_bytes()),
                (4, whole.len() as u64),
                "byte {tear}"
            );
            assert_eq!(read_all(&log, 0).unwrap(), whole);
        }
    }
}

#[test]
fn valid_legacy_messages_are_kept_and_corrupt_ones_are_detected() {
    for magic in [0, 1] {
        let mut home = Home::default();
        home.write_segment(0, &[0, 1, 2].map(|offset| message(offset, magic)).concat());
        let log = home.open(false);
        let scrub = || Scrubber::new().step_over(std::slice::from_ref(&log.log), u64::MAX).unwrap().damaged;
        assert_eq!((log.log_end_offset().get(), scrub()), (3, 0));
        flip(&home.file(0, ".log"), 139_000);
        assert_eq!(scrub(), 1);
        assert!(matches!(log.read(1, 1, true, Isolation::LogEnd), Err(StorageError::CorruptBatch { .. })));
        drop(log);
        std::fs::remove_file(home.file(0, ".index")).unwrap();
        // Flushed messages after the corrupt one survive; unflushed ones are truncated.
        for (recovery_point, end) in [(3, 3), (0, 1)] {
            home.recovery_point = recovery_point;
            assert_eq!(home.open(false).log_end_offset().get(), end);
        }
    }
}
