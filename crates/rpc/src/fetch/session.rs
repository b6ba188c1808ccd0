//! The epoch of a fetch session (KIP-227).

use weir_protocol::messages::ErrorCode;

/// The id and the epoch of the next request. The default value has no session.
#[derive(Debug, Default, Clone, Copy)]
pub struct SessionEpoch {
    /// The fetch session's id; 0 if there is no session.
    pub id: i32,
    /// The epoch of the next request; 0 requests a new session.
    pub epoch: i32,
}

impl SessionEpoch {
    /// Whether the next request must list every partition.
    pub fn is_full(self) -> bool {
        self.epoch == 0
    }

    /// Updates the fetch session from a response. Returns the response's error, unless that error concerns only the session.
    pub fn advance(&mut self, error: ErrorCode, id: i32) -> ErrorCode {
        match error {
            ErrorCode::NONE if id != 0 => *self = Self { id, epoch: self.epoch.checked_add(1).unwrap_or(1) },
            ErrorCode::NONE | ErrorCode::FETCH_SESSION_ID_NOT_FOUND => *self = Self::default(),
            ErrorCode::INVALID_FETCH_SESSION_EPOCH | ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR => {
                self.restart()
            }
            _ => return error,
        }
        ErrorCode::NONE
    }

    /// Restarts the fetch session, for when its state on the broker is unknown. The next request is a full fetch, which also
    /// closes the old session.
    pub fn restart(&mut self) {
        self.epoch = 0;
    }
}
