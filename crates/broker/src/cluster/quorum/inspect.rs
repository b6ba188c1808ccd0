//! Reads a metadata log without opening it as a log: nothing is locked, recovered or written, so Kafka may be running.

use std::path::Path;

use weir_metadata::image::{MetadataImage, MetadataReplay};
use weir_storage::disk::Disk;

use super::log::{MetadataLogError, TOPIC};
use super::voters::Quorum;
use super::{BOOTSTRAP_FILE, snapshot, state};
use crate::replica::replay::ReplayError;
use crate::replica::segment_files;

/// What a metadata log holds.
pub(crate) struct Inspected {
    /// The metadata image as of the end of the log. On a running node, it may include records that the quorum has not
    /// committed.
    pub(crate) image: MetadataImage,
    /// The reason why this node could not lead the metadata quorum alone, if there is one.
    pub(crate) cannot_lead: Option<MetadataLogError>,
    /// Why this node could not use this metadata log as an observer of other controllers, if it could not.
    pub(crate) cannot_observe: Option<MetadataLogError>,
}

/// Reads the newest readable snapshot in `log_dir` and the log after it.
pub(crate) fn inspect(log_dir: &Path, node_id: i32) -> Result<Inspected, MetadataLogError> {
    let (disk, dir) = (Disk::new(), log_dir.join(format!("{TOPIC}-0")));
    let io_error = |error| MetadataLogError::Io { dir: dir.clone(), error };
    let mut snapshots: Vec<_> = (disk.list(&dir).map_err(io_error)?.iter())
        .filter_map(|(name, _)| snapshot::named(&dir, name))
        .collect();
    snapshots.sort();
    let newest = snapshots.iter().rev().find_map(|file| snapshot::read(&disk, file).ok());
    let (image, mut quorum) = newest.unwrap_or_else(|| (MetadataImage::empty(), Quorum::default()));
    let mut next = image.last_offset() + 1;
    let mut replay = MetadataReplay::new(image);
    segment_files::for_each_batch(&dir, next, |batch| {
        if batch.header.base_offset > next {
            let reason = format!(
                "no readable snapshot or segment has the records before {}",
                batch.header.base_offset
            );
            return Err(ReplayError::Corrupt { what: dir.display().to_string(), offset: next, reason }.into());
        }
        next = batch.header.next_offset();
        batch.for_each_record(TOPIC, |record| {
            if batch.header.is_control() {
                return Ok(snapshot::take_control(&mut quorum, TOPIC, record)?);
            }
            let offset = record.offset;
            let decoded = snapshot::decode(TOPIC, offset, record.value.unwrap_or_default())?;
            replay.apply(&decoded.record, offset).map_err(|error| MetadataLogError::Record { offset, error })
        })
    })?;
    let stored = disk.read_small(&dir.join(state::FILE), 1 << 20).map_err(io_error)?;
    let state = stored.and_then(|bytes| state::parse(&bytes, node_id));
    let is_voter = state::is_voters_log(state, quorum.voter_ids(), node_id);
    let cannot_observe = is_voter.then(|| MetadataLogError::OwnQuorum { dir: dir.clone(), node_id });
    let cannot_lead = if !quorum.is_supported() {
        Some(MetadataLogError::NewerQuorum { dir, version: quorum.kraft_version() })
    } else {
        let is_shared = state.is_some_and(|it| !it.is_alone || it.is_observer) || !quorum.is_alone(node_id);
        is_shared.then_some(MetadataLogError::SharedQuorum(dir))
    };
    Ok(Inspected { image: replay.image().clone(), cannot_lead, cannot_observe })
}

/// The kind of KRaft quorum that a metadata log directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoredQuorum {
    /// The directory stores no quorum: it is empty, or weir has only formatted it.
    Unknown,
    /// Kafka's storage tool formatted the metadata log directory without quorum voters, and the metadata log has no records.
    WithoutVoters,
    /// The metadata log directory names the quorum's voters or contains records.
    Established,
}

/// Determines the quorum from the metadata log in `log_dir`. Read errors are left to the code that opens the log.
pub(crate) fn stored_quorum(log_dir: &Path) -> StoredQuorum {
    let (disk, dir) = (Disk::new(), log_dir.join(format!("{TOPIC}-0")));
    let bootstrap = log_dir.join(BOOTSTRAP_FILE);
    let mut is_from_kafka = bootstrap.exists() && !snapshot::is_stamped(&disk, &bootstrap);
    for (name, _) in disk.list(&dir).unwrap_or_default() {
        let is_established = match snapshot::named(&dir, &name) {
            Some(file) => {
                is_from_kafka = true;
                let lacks_voters = |quorum: Quorum| quorum.voter_ids().next().is_none();
                file.end_offset > 0 || !snapshot::read_quorum(&disk, &file).is_ok_and(lacks_voters)
            }
            None => name.ends_with(".log") && dir.join(&name).metadata().is_ok_and(|it| it.len() > 0),
        };
        if is_established {
            return StoredQuorum::Established;
        }
    }
    if is_from_kafka { StoredQuorum::WithoutVoters } else { StoredQuorum::Unknown }
}
