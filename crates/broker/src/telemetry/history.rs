//! Memory use over time, in one fixed ring per [`Range`]. Pure: time is an argument, in seconds since startup.
//!
//! A point holds the maximum of its samples, so a short peak stays visible in the longest range.

use std::collections::VecDeque;

use super::range::Range;

/// The most points that the history keeps for one time range.
const MAX_POINTS: usize = 360;
/// The bytes that a [`History`] of memory samples occupies.
pub(super) const HISTORY_BYTES: usize = Range::ALL.len() * MAX_POINTS * size_of::<Point>();

/// One point of the memory history: a single sample, or the maxima of the samples in one time step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Point {
    pub(crate) uptime_seconds: u32,
    pub(crate) anonymous_kib: u32,
    pub(crate) leased_kib: u32,
    pub(crate) largest_request_bytes: u32,
    /// Whether a request was waiting for memory in any sample that this point covers.
    pub(crate) is_waiting: bool,
}

#[derive(Debug)]
pub(crate) struct History {
    /// The memory history: one ring buffer of points for each time range, with the oldest point first.
    rings: [VecDeque<Point>; Range::ALL.len()],
}

impl History {
    pub(super) fn new() -> Self {
        History { rings: Range::ALL.map(|_| VecDeque::with_capacity(MAX_POINTS)) }
    }

    pub(super) fn record(&mut self, sample: Point) {
        for (range, ring) in Range::ALL.into_iter().zip(&mut self.rings) {
            let start = sample.uptime_seconds - sample.uptime_seconds % range.step_seconds();
            if let Some(last) = ring.back_mut().filter(|last| last.uptime_seconds >= start) {
                last.anonymous_kib = last.anonymous_kib.max(sample.anonymous_kib);
                last.leased_kib = last.leased_kib.max(sample.leased_kib);
                last.largest_request_bytes = last.largest_request_bytes.max(sample.largest_request_bytes);
                last.is_waiting |= sample.is_waiting;
                continue;
            }
            while ring.front().is_some_and(|oldest| start - oldest.uptime_seconds >= range.seconds()) {
                ring.pop_front();
            }
            ring.push_back(Point { uptime_seconds: start, ..sample });
        }
    }

    /// The recorded points of one time range, oldest first.
    pub(crate) fn points(&self, range: Range) -> Vec<Point> {
        self.rings[range as usize].iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(uptime_seconds: u32, anonymous_kib: u32) -> Point {
        Point { uptime_seconds, anonymous_kib, ..Point::default() }
    }

    #[test]
    fn one_high_sample_stays_visible_for_the_length_of_each_range() {
        let mut history = History::new();
        history.record(Point { is_waiting: true, largest_request_bytes: 7, ..sample(0, 900) });
        for now in 0..Range::Week.seconds() + 10_000 {
            history.record(sample(now, 100));
            for (range, ring) in Range::ALL.into_iter().zip(&history.rings) {
                let seen = (ring[0].anonymous_kib, ring[0].largest_request_bytes, ring[0].is_waiting);
                assert_eq!(seen, if now < range.seconds() { (900, 7, true) } else { (100, 0, false) });
                assert_eq!(ring.capacity(), MAX_POINTS);
            }
        }
    }

    #[test]
    fn a_pause_leaves_a_gap() {
        let mut history = History::new();
        for now in [0, 1, 500, 1000] {
            history.record(sample(now, 1));
        }
        let times = |range| history.points(range).iter().map(|it| it.uptime_seconds).collect::<Vec<_>>();
        assert_eq!((times(Range::TenMinutes), times(Range::Hour)), (vec![500, 1000], vec![0, 500, 1000]));
    }
}
