//! The `simple` assignor: every partition gets a member and every member a partition, evenly and with few moves.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::ShareGroup;
use crate::consumer_group::{Assignment, TopicCatalog, TopicPartition};

impl ShareGroup {
    /// The bytes of working memory that [`ShareGroup::assign`] and [`ShareGroup::subscribed_partitions`] need, excluding
    /// partitions whose share state is not initialized.
    pub(crate) fn assign_bytes(&self) -> usize {
        let subscriptions: usize =
            self.roster.members().map(|(_, it)| 1 + it.metadata.topics.iter().len()).sum();
        192 * (subscriptions + self.partitions.initialized.len())
    }

    /// Computes each member's target assignment, in the order of the members. Topics with the same subscribers are balanced
    /// together.
    pub(crate) fn assign(&self, topics: &dyn TopicCatalog) -> Vec<Assignment> {
        let mut subscribers: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (index, (_, member)) in self.roster.members().enumerate() {
            member.metadata.topics.iter().for_each(|name| subscribers.entry(name).or_default().push(index));
        }
        let mut classes: BTreeMap<Vec<usize>, Vec<TopicPartition>> = BTreeMap::new();
        for (id, partitions) in self.partitions.initialized.by_topic() {
            if let Some(members) = topics.name_of(id).and_then(|name| subscribers.remove(name)) {
                classes.entry(members).or_default().extend(partitions);
            }
        }
        let before: Vec<&Assignment> = self.roster.members().map(|(_, member)| &member.target).collect();
        let mut targets = vec![Vec::new(); before.len()];
        for (members, partitions) in classes {
            let held = |member: &usize| {
                before[*member].iter().filter_map(|it| partitions.binary_search(it).ok()).collect()
            };
            let mut shares: Vec<Vec<usize>> = members.iter().map(held).collect();
            rebalance(partitions.len(), &mut shares);
            for (member, share) in members.into_iter().zip(shares) {
                targets[member].extend(share.into_iter().map(|index| partitions[index]));
            }
        }
        targets.into_iter().map(Assignment::from).collect()
    }
}

/// Redistributes the partitions `0..partitions` among a share group's members. `shares` holds each member's partitions, and
/// is updated in place.
fn rebalance(partitions: usize, shares: &mut [Vec<usize>]) {
    let members = shares.len();
    let sharing = members.div_ceil(partitions);
    let quota =
        |rank: usize| partitions * sharing / members + usize::from(rank < partitions * sharing % members);
    let mut ranked: Vec<&mut Vec<usize>> = shares.iter_mut().collect();
    ranked.sort_by_key(|share| Reverse(share.len()));
    let mut holders = vec![0; partitions];
    for (rank, share) in ranked.iter_mut().enumerate() {
        share.retain(|index| holders[*index] < sharing);
        share.truncate(quota(rank));
        share.iter().for_each(|index| holders[*index] += 1);
    }
    // List each partition once for every further member that it can take. Partitions with the fewest members come last, so
    // they are assigned first.
    let holders = &holders;
    let places = |level| (0..partitions).rev().filter(move |index| holders[*index] <= level);
    let mut vacant: Vec<usize> = (0..sharing).rev().flat_map(places).collect();
    for (rank, share) in ranked.iter_mut().enumerate() {
        while share.len() < quota(rank)
            && let Some(place) = vacant.iter().rposition(|index| sharing == 1 || !share.contains(index))
        {
            share.push(vacant.remove(place));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_complete_even_and_sticky() {
        let mut rng = weir_testkit::rng();
        for _ in 0..200 {
            let (partitions, mut shares) = (rng.usize(1..30), Vec::new());
            for _ in 0..10 {
                rng.shuffle(&mut shares);
                shares.resize(rng.usize(1..50), Vec::new());
                rebalance(partitions, &mut shares);
                assert!(
                    (0..partitions).all(|index| shares.iter().any(|it| it.contains(&index))),
                    "{shares:?}"
                );
                let sizes = || shares.iter().map(Vec::len);
                assert!(
                    sizes().min() >= Some(1) && sizes().max() <= sizes().min().map(|it| it + 1),
                    "{shares:?}"
                );
                let mut again = shares.clone();
                rebalance(partitions, &mut again);
                assert!(again.iter().zip(&shares).all(|(now, before)| now.starts_with(before)), "{shares:?}");
            }
        }
    }
}
