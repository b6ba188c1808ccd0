//! Polls whose records are taken in rounds, so that a binding need not hold a whole poll in native memory.

use super::Consumer;
use crate::{Record, Result};

impl Consumer {
    /// Makes each poll stop after `bytes`, and continue with [`next_round`](Self::next_round).
    pub fn poll_in_rounds(&self, bytes: usize) {
        self.reader.lock().poll_in_rounds(bytes);
    }

    pub fn has_next_round(&self) -> bool {
        self.reader.lock().has_next_round()
    }

    /// Replaces `records`, which are the last round of a poll, with its next round. That round can be empty.
    pub fn next_round(&self, records: &mut Vec<Record>) -> Result<()> {
        self.call(|| {
            self.reader.lock().next_round(records);
            Ok(())
        })
    }

    /// Moves the positions back before all rounds of the latest poll, whose records are then fetched again.
    pub fn take_back(&self) {
        self.control.take_back();
    }
}
