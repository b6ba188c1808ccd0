//! The uniform assignor. Members keep their current partitions, and a partition moves only to a member that has at least two
//! partitions fewer than its owner.
//!
//! If all subscriptions are equal, the members' partition counts differ by at most one, and only as many partitions move as
//! that requires.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use super::{Input, Share};

/// The most partitions that the assignor examines without finding one to move, so that balancing does not stall the
/// coordinator. Only groups with many different subscriptions reach this limit; the assignment is then valid but less even.
const MAX_PROBES: usize = 2_000_000;

/// Members ordered by their partition count.
type ByLoad = BTreeSet<(usize, usize)>;

pub(super) fn assign(input: &Input<'_>) -> Vec<Share> {
    let mut taken: Vec<Vec<bool>> =
        input.topics.iter().map(|it| vec![false; it.partitions.max(0) as usize]).collect();
    let mut shares = retained_targets(input, &mut taken);
    fill(input, &taken, &mut shares);
    balance(input, &mut shares);
    shares
}

fn subscribes(input: &Input<'_>, class: usize, topic: usize) -> bool {
    input.topics[topic].classes.binary_search(&class).is_ok()
}

/// Returns the part of each member's previous target assignment that is still valid.
fn retained_targets(input: &Input<'_>, taken: &mut [Vec<bool>]) -> Vec<Share> {
    let mut shares = Vec::with_capacity(input.members.len());
    for (member, class) in &input.members {
        let mut share = Share::new();
        for (id, partitions) in member.target.by_topic() {
            let position = input.topics.binary_search_by_key(&id, |topic| topic.id).ok();
            let Some(topic) = position.filter(|topic| subscribes(input, *class, *topic)) else { continue };
            for (_, index) in partitions {
                let slot = usize::try_from(*index).ok().and_then(|index| taken[topic].get_mut(index));
                if slot.is_some_and(|is_taken| !std::mem::replace(is_taken, true)) {
                    share.push((topic, *index));
                }
            }
        }
        shares.push(share);
    }
    shares
}

/// Gives each unassigned partition to the subscriber with the fewest partitions, beginning with the topics that leave the
/// least choice.
fn fill(input: &Input<'_>, taken: &[Vec<bool>], shares: &mut [Share]) {
    let mut classes = vec![ByLoad::new(); input.class_count];
    for (member, (_, class)) in input.members.iter().enumerate() {
        classes[*class].insert((shares[member].len(), member));
    }
    let mut topics: Vec<usize> = (0..input.topics.len()).collect();
    topics.sort_by_cached_key(|topic| {
        input.topics[*topic].classes.iter().map(|it| classes[*it].len()).sum::<usize>()
    });
    for topic in topics {
        let lightest = |class: &ByLoad| class.first().copied().map(Reverse);
        let mut heads: BinaryHeap<_> =
            input.topics[topic].classes.iter().filter_map(|it| lightest(&classes[*it])).collect();
        for (index, _) in (0..).zip(&taken[topic]).filter(|(_, is_taken)| !**is_taken) {
            let Some(Reverse((load, member))) = heads.pop() else { break };
            shares[member].push((topic, index));
            let class = &mut classes[input.members[member].1];
            class.remove(&(load, member));
            class.insert((load + 1, member));
            heads.extend(lightest(class));
        }
    }
}

/// Moves partitions from the most loaded member to the least loaded one that subscribes to them, until none can move.
fn balance(input: &Input<'_>, shares: &mut [Share]) {
    let mut is_receiver = vec![false; input.class_count];
    input.topics.iter().flat_map(|topic| &topic.classes).for_each(|class| is_receiver[*class] = true);
    let members = (0..shares.len()).filter(|member| is_receiver[input.members[*member].1]);
    let mut all: ByLoad = members.map(|member| (shares[member].len(), member)).collect();
    let mut probes = 0;
    let mut has_moved = true;
    while std::mem::take(&mut has_moved) {
        // A member that has no partition to give to a less loaded member is not tried again in this round of balancing.
        let mut donors = all.clone();
        while let Some((load, donor)) = donors.pop_last() {
            let mut receivers = all.iter().take_while(|(other, _)| other + 2 <= load);
            let found = receivers.find_map(|(_, receiver)| {
                let class = input.members[*receiver].1;
                if probes > MAX_PROBES {
                    return Some(None);
                }
                // Search the overloaded member's partitions from the end, so that it first gives up the ones that it has
                // only just received.
                let at = shares[donor].iter().rposition(|(topic, _)| subscribes(input, class, *topic));
                probes += load - at.map_or(0, |at| at + 1);
                at.map(|at| Some((*receiver, at)))
            });
            let (receiver, at) = match found {
                None => continue,
                Some(None) => return,
                Some(Some(found)) => found,
            };
            let partition = shares[donor].remove(at);
            let before = shares[receiver].len();
            shares[receiver].push(partition);
            for set in [&mut all, &mut donors] {
                set.remove(&(load, donor));
                set.remove(&(before, receiver));
                set.extend([(load - 1, donor), (before + 1, receiver)]);
            }
            has_moved = true;
        }
    }
}
