//! Which broker gets a request that any broker can serve. It does no I/O, and time is an argument.
//!
//! A broker that is cut off from the controller still responds, with old metadata. The client therefore stays with one broker
//! only until it has a reason to doubt that broker, and then asks the one that it has doubted least recently.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use super::Address;

/// For this long after a request to a broker has failed, that broker is asked last. It may hang, which costs a whole timeout.
const FAILURE_LIFETIME: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Choice {
    /// The broker that last responded.
    preferred: Option<Address>,
    /// The doubted brokers, the most recently doubted last.
    doubted: Vec<Address>,
    failed_at: HashMap<Address, Instant>,
}

impl Choice {
    pub(super) fn prefer(&mut self, address: &Address) {
        self.failed_at.remove(address);
        self.preferred = Some(address.clone());
    }

    /// Makes the broker that last responded wait until all others have been asked.
    pub(super) fn doubt(&mut self) {
        if let Some(address) = self.preferred.take() {
            self.doubted.retain(|other| *other != address);
            self.doubted.push(address);
        }
    }

    pub(super) fn note_failure(&mut self, address: &Address, now: Instant) {
        self.preferred.take_if(|preferred| preferred == address);
        self.failed_at.insert(address.clone(), now);
    }

    /// The addresses to try, in order. The preferred broker is cleared here, so that if a call is cancelled because that
    /// broker hangs, the next call starts elsewhere.
    pub(super) fn candidates(
        &mut self,
        mut brokers: Vec<Address>,
        bootstrap: &[Address],
        now: Instant,
    ) -> Vec<Address> {
        self.failed_at.retain(|_, at| now < *at + FAILURE_LIFETIME);
        self.doubted.retain(|address| brokers.contains(address));
        brokers.sort_by_cached_key(|it| {
            (self.failed_at.get(it).copied(), self.doubted.iter().position(|other| other == it))
        });
        let mut candidates = Vec::new();
        for address in self.preferred.take().into_iter().chain(brokers).chain(bootstrap.iter().cloned()) {
            if !candidates.contains(&address) {
                candidates.push(address);
            }
        }
        candidates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubts_reach_every_broker_in_turn_except_one_that_has_just_failed() {
        let (mut choice, start) = (Choice::default(), Instant::now());
        let brokers = ["a:1", "b:1", "c:1"].map(Address::from);
        let ask = |choice: &mut Choice, now| {
            choice.doubt();
            let first = choice.candidates(brokers.to_vec(), &[], now).remove(0);
            choice.prefer(&first);
            first[..1].to_owned()
        };
        assert_eq!([(); 4].map(|()| ask(&mut choice, start)).concat(), "abca");
        choice.note_failure(&brokers[1], start);
        assert_eq!([(); 3].map(|()| ask(&mut choice, start)).concat(), "cac");
        assert_eq!(ask(&mut choice, start + FAILURE_LIFETIME), "b");
    }
}
