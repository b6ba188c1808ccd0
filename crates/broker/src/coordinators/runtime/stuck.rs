//! Reports why shards cannot do their work, for `/health`.

use super::{Coordinator, Load, Runtime, Slot};
use crate::replica::COMMIT_TIMEOUT;

impl<C: Coordinator> Runtime<C> {
    /// Describes the coordinator shards that are stuck: why the first one is, and how many others there are. Returns `None`
    /// if none is stuck.
    pub(crate) fn stuck(&self) -> Option<String> {
        let mut slots = self.all();
        slots.sort_unstable_by_key(|slot| slot.index());
        let mut stuck = slots.iter().filter_map(|slot| Some((slot.partition.name(), self.why_stuck(slot)?)));
        let (name, reason) = stuck.next()?;
        Some(match stuck.count() {
            0 => format!("{name}: {reason}"),
            others => format!("{name} and {others} more partitions: {reason}"),
        })
    }

    fn why_stuck(&self, slot: &Slot<C>) -> Option<String> {
        let (status, is_below_min_isr) =
            (slot.partition.replication_status(), slot.partition.is_below_min_isr());
        let (state, now_ms) = (slot.lock(), self.now_ms());
        let (committed, end) = (slot.partition.high_watermark().get(), slot.partition.log_end_offset().get());
        let lagging =
            || format!("the high watermark is at {committed} and the log ends at {end}; check the followers");
        match state.load {
            Load::GivenUp => None,
            _ if state.failure.is_some() => {
                state.failure.as_ref().map(|it| format!("cannot be loaded: {}", it.text))
            }
            _ if is_below_min_isr => Some(format!(
                "writes are refused, because the ISR has {} of the {} replicas that min.insync.replicas requires",
                status.isr_size, status.min_isr
            )),
            Load::Paused(pause) if pause.is_stalled => {
                Some(format!("only committed state is served, because {}", lagging()))
            }
            _ if state.has_waited(now_ms, COMMIT_TIMEOUT) => {
                Some(format!("writes have not been replicated for {COMMIT_TIMEOUT:?}: {}", lagging()))
            }
            _ => C::stuck(&state.shard, now_ms),
        }
    }
}
