//! Delegation tokens (KIP-48): their creation, renewal and expiry. No record has a token's HMAC.

use weir_protocol::messages::{DelegationTokenRecord, ErrorCode, RemoveDelegationTokenRecord};

use super::batch::Batch;
use super::{Controller, ControllerResult};
use crate::properties::keys;
use crate::record_frame::MetadataRecord;

/// The most tokens that one sweep removes.
const MAX_REMOVALS: usize = 256;

/// The limit in bytes on the delegation tokens that one principal creates. Creating a token needs no ACL, so a principal
/// could otherwise fill the memory for metadata.
const MAX_BYTES_PER_REQUESTER: usize = 1 << 20;

type Decision<R> = ControllerResult<Result<R, ErrorCode>>;

fn is_expired(token: &DelegationTokenRecord, now_ms: i64) -> bool {
    token.expiration_timestamp.min(token.max_timestamp) < now_ms
}

fn removal(token: &DelegationTokenRecord) -> MetadataRecord {
    RemoveDelegationTokenRecord { token_id: token.token_id.clone(), ..Default::default() }.into()
}

/// Caps a period at `limit_ms`. A period that is not positive means the limit.
fn at_most(period_ms: i64, limit_ms: i64) -> i64 {
    if period_ms > 0 { period_ms.min(limit_ms) } else { limit_ms }
}

impl Controller<'_> {
    /// Stores a token, and returns it with its expiration and maximum timestamps.
    pub fn create_token(
        &self,
        mut token: DelegationTokenRecord,
        max_lifetime_ms: i64,
    ) -> Decision<DelegationTokenRecord> {
        if self.image.security().token_bytes_of(&token.requester) >= MAX_BYTES_PER_REQUESTER {
            return self.decide_tokens(Err(ErrorCode::POLICY_VIOLATION));
        }
        let lifetime_ms = at_most(max_lifetime_ms, self.config.get(keys::DELEGATION_TOKEN_MAX_LIFETIME_MS));
        let period_ms = lifetime_ms.min(self.config.get(keys::DELEGATION_TOKEN_EXPIRY_TIME_MS));
        token.max_timestamp = token.issue_timestamp.saturating_add(lifetime_ms);
        token.expiration_timestamp = token.issue_timestamp.saturating_add(period_ms);
        self.decide_tokens(Ok((vec![token.clone().into()], token)))
    }

    /// Renews a token for its owner or a renewer, and returns its expiration timestamp.
    pub fn renew_token(&self, id: &str, principal: &str, period_ms: i64, now_ms: i64) -> Decision<i64> {
        self.expire_token(
            id,
            principal,
            at_most(period_ms, self.config.get(keys::DELEGATION_TOKEN_EXPIRY_TIME_MS)),
            now_ms,
        )
    }

    /// Makes a delegation token expire after `period_ms`, and returns the expiry time. A negative period removes the token.
    pub fn expire_token(&self, id: &str, principal: &str, period_ms: i64, now_ms: i64) -> Decision<i64> {
        self.decide_tokens(match self.image.security().tokens().get(id) {
            None => Err(ErrorCode::DELEGATION_TOKEN_NOT_FOUND),
            Some(token) if token.owner != principal && !token.renewers.iter().any(|it| it == principal) => {
                Err(ErrorCode::DELEGATION_TOKEN_OWNER_MISMATCH)
            }
            Some(token) if period_ms < 0 => Ok((vec![removal(token)], now_ms)),
            Some(token) if is_expired(token, now_ms) => Err(ErrorCode::DELEGATION_TOKEN_EXPIRED),
            Some(token) => {
                let expiration_timestamp = token.max_timestamp.min(now_ms.saturating_add(period_ms));
                Ok((
                    vec![DelegationTokenRecord { expiration_timestamp, ..(**token).clone() }.into()],
                    expiration_timestamp,
                ))
            }
        })
    }

    /// Removes a limited number of expired delegation tokens, and returns whether more expired tokens may remain.
    pub fn remove_expired_tokens(&self, now_ms: i64) -> Decision<bool> {
        let expired = self.image.security().tokens().values().filter(|token| is_expired(token, now_ms));
        let records: Vec<MetadataRecord> = expired.take(MAX_REMOVALS).map(|token| removal(token)).collect();
        let is_full = records.len() == MAX_REMOVALS;
        self.decide_tokens(Ok((records, is_full)))
    }

    fn decide_tokens<R>(&self, change: Result<(Vec<MetadataRecord>, R), ErrorCode>) -> Decision<R> {
        let mut batch = Batch::new(self);
        let result = change
            .and_then(|(records, response)| batch.accept(records).map(|()| response).map_err(|it| it.code));
        batch.finish(result, false)
    }
}
