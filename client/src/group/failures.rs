//! How a group member handles failures when a language binding embeds the consumer: as Java's consumer or librdkafka does,
//! whichever the binding replaces.

use std::time::Duration;

use tokio::time::sleep;

use super::shared::Shared;
use crate::cluster::Backoff;
use crate::{Error, ErrorCode};

/// librdkafka's pause between two attempts to join.
pub(super) const REJOIN_PAUSE: Duration = Duration::from_secs(1);
/// How often a group member that has reported an error checks whether a poll has returned it to the application.
const DELIVERY_CHECK_INTERVAL: Duration = Duration::from_millis(5);

impl Shared {
    pub(super) fn is_hosted(&self) -> bool {
        self.settings.hosting.is_some()
    }

    pub(super) fn follows_java(&self) -> bool {
        self.settings.hosting.as_ref().is_some_and(|hosting| hosting.follows_java)
    }

    /// Tells the application of a failure that a retry is unlikely to fix. Java's consumer does so after each attempt.
    pub(super) fn report_failure(&self, error: Error) {
        match self.follows_java() {
            true => self.member.report(error),
            false => self.join_failures.report(&*self.member, error),
        }
    }

    /// Reports a failed heartbeat that does not end the membership, and returns the pause before the next one.
    /// Neither Java nor librdkafka reports what the coordinator itself refuses in the classic protocol.
    pub(super) fn after_failed_heartbeat(&self, error: Error, backoff: &mut Backoff) -> Duration {
        let pause = self.pause_after(&error, backoff);
        if !error.is_retriable() && self.coordinator.failure().is_some() {
            self.report_failure(error);
        }
        pause
    }

    /// Reports a refused attempt to join, and waits until the next one is due.
    pub(super) async fn after_refused_join(&self, error: Error, backoff: &mut Backoff) {
        let pause = if self.follows_java() { self.pause_after(&error, backoff) } else { REJOIN_PAUSE };
        let previous = self.membership.borrow().failure.as_ref().map(Error::code);
        if previous != Some(error.code()) {
            tracing::warn!(group = ?self.settings.group_id, %error, "cannot join the group; retrying");
        }
        self.membership.send_modify(|membership| membership.failure = Some(error.clone()));
        // librdkafka tells the application each time that the coordinator refuses a join, but does not repeat a failure to
        // find the coordinator.
        match self.coordinator.failure() {
            None => self.member.report(error),
            Some(_) => self.report_failure(error),
        }
        sleep(pause).await;
        self.member.polled().await;
    }

    /// Waits until polls have returned the reported group errors, so that the application sees those errors before it loses
    /// its partitions.
    pub(super) async fn errors_delivered(&self) {
        while self.member.has_errors() {
            sleep(DELIVERY_CHECK_INTERVAL).await;
            self.member.polled().await;
        }
    }

    /// Returns the pause before retrying after `error`. When mimicking Java's consumer, which repeats a refused request on
    /// each poll, a broker's non-retriable error resets the backoff.
    fn pause_after(&self, error: &Error, backoff: &mut Backoff) -> Duration {
        if self.follows_java() && matches!(error, Error::Broker { .. }) && !error.is_retriable() {
            backoff.reset();
        }
        backoff.next_delay()
    }
}

/// Whether a broker has refused the client's certificate or credentials.
pub(super) fn is_failed_login(error: &Error) -> bool {
    matches!(error, Error::Authentication { .. } | Error::Tls { .. })
}

/// Whether the error means that the client is currently denied access to its group.
pub(super) fn is_denial(error: &Error) -> bool {
    is_failed_login(error) || error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED)
}
