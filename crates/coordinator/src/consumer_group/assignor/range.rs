//! The range assignor: each topic is cut into contiguous ranges, which its subscribers get in a fixed order.
//!
//! Static members come first, ordered by instance id, so a restart does not move their partitions.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::{Input, Share};

pub(super) fn assign(input: &Input<'_>) -> Vec<Share> {
    let mut order: Vec<usize> = (0..input.members.len()).collect();
    order.sort_by_key(|member| {
        let instance_id = &input.members[*member].0.metadata.instance_id;
        (instance_id.is_none(), instance_id)
    });
    // For each distinct subscription, the members that have it, as ascending positions in the sorted member list.
    let mut ranks = vec![Vec::new(); input.class_count];
    for (rank, member) in order.iter().enumerate() {
        ranks[input.members[*member].1].push(rank);
    }
    let mut shares = vec![Share::new(); input.members.len()];
    for (position, topic) in input.topics.iter().enumerate() {
        let subscribers: usize = topic.classes.iter().map(|class| ranks[*class].len()).sum();
        let mut left = i32::try_from(subscribers).unwrap_or(i32::MAX);
        // Merge the member lists of the topic's subscriptions lazily, because a topic may have far fewer partitions than
        // subscribers.
        let mut heads: BinaryHeap<_> =
            topic.classes.iter().map(|class| Reverse((ranks[*class][0], *class, 0))).collect();
        let mut start = 0;
        while start < topic.partitions
            && let Some(Reverse((rank, class, at))) = heads.pop()
        {
            let end = start + (topic.partitions - start - 1) / left + 1;
            shares[order[rank]].extend((start..end).map(|index| (position, index)));
            (start, left) = (end, left - 1);
            heads.extend(ranks[class].get(at + 1).map(|rank| Reverse((*rank, class, at + 1))));
        }
    }
    shares
}
