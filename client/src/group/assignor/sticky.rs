//! The cooperative sticky assignor (KIP-429).
//!
//! Members keep what they own, and free partitions go to the least loaded. Then partitions move along chains of members until no
//! chain leads from a member to one that has at least two fewer. That makes the balance optimal even for unequal subscriptions.
//! Free partitions move first, so a balance that needs no revocation is always found, and the second rebalance revokes nothing.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Subscriber, Topic};
use crate::TopicPartition;
use crate::group::shared::Partitions;

/// The previous owner of a partition, according to the group members that report owning it.
struct Claim {
    generation: i32,
    /// The member with the newest generation among those that claim the partition. It is `None` if several tie, and then all
    /// must revoke the partition.
    owner: Option<usize>,
}

/// A set of partitions: a map from a topic's index to partition indexes. No topic has an empty entry.
type Holdings = BTreeMap<usize, Vec<i32>>;

#[derive(Default, Clone)]
struct Share {
    /// Partitions that the member owns already.
    kept: Holdings,
    /// Partitions that this member was given in the current assignment, which can still move to another member without a
    /// revocation.
    new: Holdings,
    load: usize,
}

/// One link in a chain of partition moves between members: the member `from` can pass a partition of `topic` to the next
/// member of the chain.
#[derive(Clone, Copy)]
struct Step {
    from: usize,
    topic: usize,
}

pub(super) fn assign(members: &[Subscriber], topics: &[Topic<'_>]) -> Vec<Partitions> {
    let claims = claims(members);
    let mut shares = vec![Share::default(); members.len()];
    let mut free = Vec::new();
    for (index, topic) in topics.iter().enumerate() {
        let mut unowned = Vec::new();
        for partition in topic.partitions() {
            let owner = claims.get(&partition).and_then(|claim| claim.owner);
            match owner.filter(|owner| members[*owner].topics.contains(topic.name)) {
                Some(owner) => {
                    shares[owner].kept.entry(index).or_default().push(partition.partition);
                    shares[owner].load += 1;
                }
                None => unowned.push(partition.partition),
            }
        }
        free.push((index, unowned));
    }

    free.sort_by_key(|(topic, _)| topics[*topic].subscribers.len());
    for (topic, partitions) in free {
        let mut by_load: BTreeSet<_> =
            topics[topic].subscribers.iter().map(|member| (shares[*member].load, *member)).collect();
        for partition in partitions {
            let Some((load, member)) = by_load.pop_first() else { break };
            shares[member].give(topic, partition);
            by_load.insert((load + 1, member));
        }
    }
    balance(&mut shares, topics, false);
    balance(&mut shares, topics, true);

    // A partition that changes its owner is assigned to nobody until the owner has revoked it and joined again.
    let assignment = |(member, share): (usize, Share)| {
        (share.kept.into_iter().chain(share.new))
            .flat_map(|(topic, indexes)| {
                indexes.into_iter().map(move |index| TopicPartition::new(topics[topic].name.clone(), index))
            })
            .filter(|partition| claims.get(partition).is_none_or(|claim| claim.owner == Some(member)))
            .collect()
    };
    shares.into_iter().enumerate().map(assignment).collect()
}

fn claims(members: &[Subscriber]) -> BTreeMap<&TopicPartition, Claim> {
    let mut claims = BTreeMap::<_, Claim>::new();
    for (index, member) in members.iter().enumerate() {
        for partition in &member.owned {
            let ours = || Claim { generation: member.generation, owner: Some(index) };
            let contest = |claim: &mut Claim| match member.generation.cmp(&claim.generation) {
                Ordering::Greater => *claim = ours(),
                Ordering::Equal => claim.owner = None,
                Ordering::Less => {}
            };
            claims.entry(partition).and_modify(contest).or_insert_with(ours);
        }
    }
    claims
}

/// Moves partitions away from the most loaded member until no such move improves the balance.
fn balance(shares: &mut [Share], topics: &[Topic<'_>], may_revoke: bool) {
    let mut unsettled: BTreeSet<_> = shares.iter().map(|share| share.load).zip(0..).collect();
    // Successive moves start their search at successive topics, so that a new member gets a part of each.
    let mut first_topic = 0;
    while let (Some(&(least, _)), Some(&(most, source))) = (unsettled.first(), unsettled.last())
        && most >= least + 2
    {
        let mut steps: Vec<Option<Step>> = vec![None; shares.len()];
        let mut is_searched = vec![false; topics.len()];
        let mut queue = VecDeque::from([source]);
        let mut sink = source;
        'search: while let Some(from) = queue.pop_front() {
            let Share { kept, new, .. } = &shares[from];
            let movable = [Some(new), may_revoke.then_some(kept)].into_iter().flatten();
            for (&topic, _) in
                movable.flat_map(|held| held.range(first_topic..).chain(held.range(..first_topic)))
            {
                if std::mem::replace(&mut is_searched[topic], true) {
                    continue;
                }
                for &to in &topics[topic].subscribers {
                    if to != source && steps[to].is_none() {
                        steps[to] = Some(Step { from, topic });
                        queue.push_back(to);
                        sink = if shares[to].load < shares[sink].load { to } else { sink };
                    }
                }
                if shares[sink].load <= least {
                    break 'search;
                }
            }
        }
        let fewest = shares[sink].load;
        unsettled.remove(&(most, source));
        if most < fewest + 2 {
            // No chain of partition moves improves the balance, so the members that the search visited are settled. Their
            // partition counts differ by at most one, and they cannot pass a partition to any other member.
            unsettled.retain(|(_, member)| steps[*member].is_none());
            continue;
        }
        unsettled.remove(&(fewest, sink));
        unsettled.extend([(most - 1, source), (fewest + 1, sink)]);
        let mut to = sink;
        while let Some(Step { from, topic }) = steps[to] {
            let partition = shares[from].take(topic);
            shares[to].give(topic, partition);
            (to, first_topic) = (from, topic + 1);
        }
    }
}

impl Share {
    fn give(&mut self, topic: usize, partition: i32) {
        self.new.entry(topic).or_default().push(partition);
        self.load += 1;
    }

    fn take(&mut self, topic: usize) -> i32 {
        let holdings = if self.new.contains_key(&topic) { &mut self.new } else { &mut self.kept };
        let partitions =
            holdings.get_mut(&topic).expect("the search only follows topics that a member holds");
        let partition = partitions.pop().expect("no entry is empty");
        if partitions.is_empty() {
            holdings.remove(&topic);
        }
        self.load -= 1;
        partition
    }
}
