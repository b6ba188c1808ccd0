//! Threads, tasks, panics, timed waits and the wall clock.

pub(crate) mod failure;
mod leasing;
pub(crate) mod machine;
pub(crate) mod scheduling;
pub(crate) mod task;
pub(crate) mod threads;
mod timers;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::{Interval, MissedTickBehavior, interval};

pub(crate) use leasing::{lease_or_retry, lease_while_holding, lease_with_timeout};
pub(crate) use timers::until;

/// The wall clock in milliseconds since 1970.
pub(crate) fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

/// A timer that does not make up for missed ticks.
pub(crate) fn delaying_interval(period: Duration) -> Interval {
    let mut timer = interval(period);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    timer
}
