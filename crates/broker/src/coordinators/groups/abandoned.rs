//! Tells the operator which application leaves empty groups behind, once their memory causes other groups to
//! be refused.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Groups;

/// The approximate number of empty groups' ids from which their most common prefix is chosen.
const SAMPLE: usize = 512;
const MAX_PREFIX_BYTES: usize = 128;

impl Groups {
    /// Whether the group coordinator has refused to store state because of a limit since the last call.
    pub(crate) fn take_refusal(&self) -> bool {
        self.coordinator.has_refused.swap(false, Ordering::Relaxed)
    }

    /// Logs the most common prefix of empty groups. It takes time in proportion to the groups.
    pub(crate) fn report_abandoned(&self) {
        let (groups, mut empty) = (self.usage().groups(), 0_usize);
        let mut sample: Vec<Arc<str>> = Vec::new();
        self.for_each_shard(|shard| {
            for id in shard.empty_groups() {
                if empty.is_multiple_of(groups / SAMPLE + 1) {
                    sample.push(Arc::clone(id));
                }
                empty += 1;
            }
        });
        sample.sort_unstable();
        let Some(prefix) = most_common_prefix(&sample) else { return };
        let mut matching = 0;
        self.for_each_shard(|shard| {
            matching += shard.empty_groups().filter(|id| id.starts_with(prefix)).count();
        });
        tracing::warn!(
            "{empty} of {groups} groups have no members, and the most common prefix of their ids is {prefix:?} \
             ({matching} groups); to free their memory, run weir group --delete --all-groups --prefix PREFIX \
             --idle-for DURATION, or lower offsets.retention.minutes"
        );
    }
}

/// Among the prefixes that several group ids share, returns the one that covers the most characters over all those ids.
fn most_common_prefix(sorted: &[Arc<str>]) -> Option<&str> {
    let shared_bytes = |pair: &[Arc<str>]| {
        pair[0].bytes().zip(pair[1].bytes()).take(MAX_PREFIX_BYTES).take_while(|(a, b)| a == b).count()
    };
    let neighbours: Vec<usize> = sorted.windows(2).map(shared_bytes).collect();
    let mut best = (0, "");
    for (first, id) in sorted.iter().enumerate() {
        let mut bytes = usize::MAX;
        for (count, shared) in (2..).zip(&neighbours[first..]) {
            bytes = bytes.min(*shared);
            if count * bytes > best.0 {
                best = (count * bytes, &id[..id.floor_char_boundary(bytes)]);
            }
        }
    }
    Some(best.1).filter(|prefix| !prefix.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefix_of(ids: impl Iterator<Item = String>) -> Option<String> {
        let mut ids: Vec<Arc<str>> = ids.map(Arc::from).collect();
        ids.sort_unstable();
        most_common_prefix(&ids).map(str::to_owned)
    }

    #[test]
    fn the_prefix_ends_where_the_ids_begin_to_differ() {
        let ids = |prefix: &'static str, count: u32| {
            (0..count).map(move |n| format!("{prefix}{:08x}", n.wrapping_mul(2_654_435_761)))
        };
        assert_eq!(prefix_of(ids("anonymous.", 300).chain(ids("app2-", 200))).unwrap(), "anonymous.");
        assert_eq!(prefix_of((0..500).map(|n| format!("run-{n}"))).unwrap(), "run-");
        assert_eq!(prefix_of(["é", "è"].map(|it| format!("a{it}")).into_iter()).unwrap(), "a");
        assert_eq!(prefix_of(ids("alone", 1)), None);
        assert_eq!(prefix_of(ids("", 0)), None);
    }
}
