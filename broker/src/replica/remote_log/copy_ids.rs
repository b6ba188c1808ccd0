//! Decides whether the retry of a failed upload keeps its segment id. It does no I/O.
//!
//! A retry normally does, so that a remote store that is down for days causes no extra metadata records or objects.

use weir_protocol::wire::Uuid;

/// The number of stuck uploads after which the segment id first changes.
const MIN_STUCK_UPLOADS: u32 = 8;

/// The segment ids of one partition's uploads by this process.
#[derive(Debug, Default)]
pub(in crate::replica) struct CopyIds {
    /// The id of the last upload, for as long as a retry may reuse it.
    reusable: Option<Uuid>,
    /// How often a storage plug-in has failed both to delete and to repeat an upload, since the last finished copy.
    stuck_uploads: u32,
    /// The last id under which a storage plug-in may have both a partial and a complete upload.
    doubled: Option<Box<Uuid>>,
}

impl CopyIds {
    pub(in crate::replica) fn may_reuse(&self, id: Uuid) -> bool {
        self.reusable == Some(id)
    }

    pub(in crate::replica) fn is_doubled(&self, id: Uuid) -> bool {
        self.doubled.as_deref() == Some(&id)
    }

    pub(in crate::replica) fn note_started(&mut self, id: Uuid) {
        self.reusable = Some(id);
    }

    /// Notes that a plug-in has failed both to delete and to repeat an upload. Either the store is down, or the partial
    /// object blocks its segment id. The id therefore changes at doubling intervals, so that an outage adds little metadata.
    pub(in crate::replica) fn note_stuck(&mut self) {
        self.stuck_uploads = self.stuck_uploads.wrapping_add(1);
        if self.stuck_uploads >= MIN_STUCK_UPLOADS && self.stuck_uploads.is_power_of_two() {
            self.note_abandoned();
        }
    }

    /// Notes that a plug-in has repeated an upload that it could not delete.
    pub(in crate::replica) fn note_doubled(&mut self, id: Uuid) {
        self.doubled = Some(Box::new(id));
    }

    pub(in crate::replica) fn note_abandoned(&mut self) {
        self.reusable = None;
    }

    pub(in crate::replica) fn note_finished(&mut self) {
        (self.reusable, self.stuck_uploads) = (None, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outage_changes_the_id_at_doubling_intervals() {
        let mut ids = CopyIds::default();
        for _ in 0..2 {
            let changes = (1..=100).filter(|_| {
                ids.note_started(Uuid::ZERO);
                ids.note_stuck();
                !ids.may_reuse(Uuid::ZERO)
            });
            assert_eq!(Vec::from_iter(changes), [8, 16, 32, 64]);
            ids.note_finished();
            assert!(!ids.may_reuse(Uuid::ZERO));
        }
    }
}
