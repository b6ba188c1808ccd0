//! Fuzz targets for this crate's decoders of untrusted bytes, and for the replay of metadata records. No input may make them
//! panic or hang.

use crate::image::{MetadataDelta, MetadataImage, MetadataReplay};
use crate::properties::{BrokerConfig, PropertySet};
use crate::record_frame::VersionedRecord;

const BUDGET_BYTES: usize = 1 << 20;

/// Decodes a record's value. A decoded record must encode, and the encoding must survive another round trip.
pub fn fuzz_metadata_record(data: &[u8]) {
    let Ok(record) = VersionedRecord::decode(data, BUDGET_BYTES) else { return };
    let bytes = record.to_bytes().expect("what decodes encodes");
    let again = VersionedRecord::decode(&bytes, BUDGET_BYTES).expect("what we encode decodes");
    assert_eq!(again.to_bytes().as_ref(), Ok(&bytes), "encoding is a fixed point");
}

/// Replays a log of values, each prefixed with a two-byte length. The resulting image must survive a round
/// trip through its own snapshot.
pub fn fuzz_metadata_replay(data: &[u8]) {
    let mut replay = MetadataReplay::default();
    let mut rest = data;
    let mut offset = 0;
    while let [high, low, tail @ ..] = rest {
        let length = usize::from(u16::from_be_bytes([*high, *low])).min(tail.len());
        let (value, tail) = tail.split_at(length);
        rest = tail;
        let Ok(record) = VersionedRecord::decode(value, BUDGET_BYTES) else { continue };
        // Replay refuses a record that is inconsistent with the metadata image. Only a record that was applied advances the
        // offset.
        if replay.apply(&record.record, offset).is_ok() {
            offset += 1;
        }
    }
    let image = replay.image();
    let records = image.snapshot_records().map(Ok);
    let again = MetadataImage::from_snapshot(records, image.provenance()).expect("a snapshot fits");
    // Compare the encoded records instead of the images, because a `metadata.version` may drop a field and NaN is not equal
    // to itself.
    let written = |image: &MetadataImage| -> Vec<Vec<u8>> {
        image.snapshot_records().filter_map(|record| record.to_bytes().ok()).collect()
    };
    assert_eq!(written(&again), written(image));
    let delta = MetadataDelta::between(image, &MetadataImage::empty());
    assert_eq!(delta.topics_deleted.len(), image.topics().len());
}

/// Parses and validates a properties file.
pub fn fuzz_properties(data: &[u8]) {
    crate::properties::OffsetReset::parse(&format!("by_duration:{}", String::from_utf8_lossy(data)));
    if let Ok(set) = PropertySet::parse(data)
        && let Err(errors) = BrokerConfig::from_properties(&set)
    {
        assert!(!errors.to_string().is_empty());
    }
    // Also validate the same properties as dynamic configs.
    if let (Ok(set), Ok(loaded)) = (PropertySet::parse(data), BrokerConfig::embedded()) {
        let configs: crate::properties::ConfigMap =
            set.iter().map(|(name, setting)| (name.to_owned(), setting.value.clone())).collect();
        if crate::properties::validate_broker_configs(&loaded.config, &configs, true).is_ok() {
            let (config, _) = loaded.config.with_dynamic(&Default::default(), &configs);
            assert_eq!(config.unresolved_dynamic().next(), None);
        }
    }
}
