//! Examples from Java's documentation, and seeded properties of the assignors.

use fastrand::Rng;
use weir_testkit::rng;

use super::*;

const STICKY: Assignor = Assignor::CooperativeSticky;

fn member(id: &str, topics: &[&str]) -> Subscriber {
    let topics = topics.iter().map(|name| Arc::from(*name)).collect();
    Subscriber { member_id: id.to_owned(), topics, ..Subscriber::default() }
}

fn owning(id: &str, generation: i32, indexes: &[i32]) -> Subscriber {
    let owned = indexes.iter().map(|index| TopicPartition::new("a", *index)).collect();
    Subscriber { owned, generation, ..member(id, &["a"]) }
}

fn assigned(assignor: Assignor, members: &[Subscriber], counts: &[(&str, usize)]) -> Vec<String> {
    let counts = counts.iter().map(|(name, count)| (Arc::from(*name), *count)).collect();
    let text =
        |partitions: Partitions| partitions.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    assignor.assign(members, &counts).into_iter().map(text).collect()
}

fn random_counts(rng: &mut Rng) -> PartitionCounts {
    (0..rng.usize(1..7)).map(|topic| (format!("t{topic}").into(), rng.usize(1..14))).collect()
}

/// A member with a random subscription, which always includes a topic that does not exist.
fn random_member(rng: &mut Rng, counts: &PartitionCounts, is_uniform: bool) -> Subscriber {
    let topics =
        counts.keys().filter(|_| is_uniform || rng.bool()).cloned().chain(["missing".into()]).collect();
    let instance_id = rng.bool().then(|| rng.u64(..).to_string());
    Subscriber { member_id: rng.u64(..).to_string(), instance_id, topics, ..Subscriber::default() }
}

fn assert_complete(members: &[Subscriber], counts: &PartitionCounts, assignments: &[Partitions]) {
    let mut actual: Vec<_> = assignments.iter().flatten().cloned().collect();
    actual.sort();
    let expected: Vec<_> = (counts.iter())
        .filter(|(name, _)| members.iter().any(|member| member.topics.contains(*name)))
        .flat_map(|(name, count)| (0..*count as i32).map(|index| TopicPartition::new(name.clone(), index)))
        .collect();
    assert_eq!(actual, expected);
    for (member, partitions) in members.iter().zip(assignments) {
        assert!(partitions.iter().all(|partition| member.topics.contains(&partition.topic)));
    }
}

fn spread(loads: impl Iterator<Item = usize> + Clone) -> usize {
    loads.clone().max().unwrap_or(0) - loads.min().unwrap_or(0)
}

/// Runs one rebalance, in which no partition may pass directly between members. Returns how many were revoked.
fn rebalance(members: &mut [Subscriber], counts: &PartitionCounts) -> usize {
    let assignments = STICKY.assign(members, counts);
    let owned: Partitions = members.iter().flat_map(|member| member.owned.clone()).collect();
    let generation = members.iter().map(|member| member.generation).max().unwrap_or(0) + 1;
    let mut revoked = 0;
    for (member, assignment) in members.iter_mut().zip(assignments) {
        assert!(assignment.difference(&member.owned).all(|partition| !owned.contains(partition)));
        revoked += member.owned.difference(&assignment).count();
        (member.owned, member.generation) = (assignment, generation);
    }
    revoked
}

#[test]
fn range_and_round_robin_match_java() {
    let members = [member("c1", &["a", "b"]), member("c0", &["a", "b"])];
    let counts = [("a", 3), ("b", 3)];
    assert_eq!(assigned(Assignor::Range, &members, &counts), ["a-2 b-2", "a-0 a-1 b-0 b-1"]);
    assert_eq!(assigned(Assignor::RoundRobin, &members, &counts), ["a-1 b-0 b-2", "a-0 a-2 b-1"]);

    let members = [member("c0", &["a"]), member("c1", &["a", "b"]), member("c2", &["a", "b", "c"])];
    let counts = [("a", 1), ("b", 2), ("c", 3)];
    assert_eq!(assigned(Assignor::RoundRobin, &members, &counts), ["a-0", "b-0", "b-1 c-0 c-1 c-2"]);
    assert_eq!(assigned(STICKY, &members, &counts), ["a-0", "b-0 b-1", "c-0 c-1 c-2"]);
}

#[test]
fn static_members_are_ordered_by_instance_id() {
    let fixed =
        |id, instance: &str| Subscriber { instance_id: Some(instance.to_owned()), ..member(id, &["a"]) };
    let members = [member("a", &["a"]), fixed("b", "second"), fixed("c", "first")];
    for assignor in [Assignor::Range, Assignor::RoundRobin] {
        assert_eq!(assigned(assignor, &members, &[("a", 3)]), ["a-2", "a-1", "a-0"]);
    }
}

#[test]
fn the_newest_claim_wins_and_a_tie_is_revoked_from_both() {
    let counts = [("a", 2)];
    assert_eq!(assigned(STICKY, &[owning("x", 4, &[0]), owning("y", 5, &[0])], &counts), ["a-1", "a-0"]);
    assert_eq!(assigned(STICKY, &[owning("x", 5, &[0]), owning("y", 5, &[0, 1])], &counts), ["", "a-1"]);
    assert_eq!(assigned(STICKY, &[owning("x", 5, &[1, 99])], &counts), ["a-0 a-1"]);
}

#[test]
fn every_partition_is_assigned_once_and_evenly() {
    let mut rng = rng();
    for _ in 0..500 {
        let (counts, is_uniform) = (random_counts(&mut rng), rng.bool());
        let members: Vec<_> =
            (0..rng.usize(..9)).map(|_| random_member(&mut rng, &counts, is_uniform)).collect();
        for assignor in Assignor::ALL {
            let assignments = assignor.assign(&members, &counts);
            assert_complete(&members, &counts, &assignments);
            if assignor == Assignor::Range {
                for name in counts.keys() {
                    let shares =
                        members.iter().zip(&assignments).filter(|(member, _)| member.topics.contains(name));
                    assert!(
                        spread(shares.map(|(_, share)| share.iter().filter(|p| p.topic == *name).count()))
                            <= 1
                    );
                }
            } else if is_uniform {
                assert!(spread(assignments.iter().map(Partitions::len)) <= 1);
            }
        }
    }
}

#[test]
fn sticky_settles_in_two_rebalances_and_moves_the_minimum() {
    let mut rng = rng();
    for _ in 0..200 {
        let (mut counts, is_uniform) = (random_counts(&mut rng), rng.bool());
        let mut members = Vec::new();
        for _ in 0..12 {
            members.retain(|_| rng.usize(..6) > 0);
            members.extend((0..rng.usize(1..3)).map(|_| random_member(&mut rng, &counts, is_uniform)));
            members[0].topics = random_member(&mut rng, &counts, is_uniform).topics;
            rng.shuffle(&mut members);
            counts.values_mut().for_each(|count| *count += rng.usize(..9) / 8);

            // With equal subscriptions, the members that own the most get the larger quotas and lose only their excess.
            let total: usize = counts.values().sum();
            let mut loads: Vec<_> = members.iter().map(|member| member.owned.len()).collect();
            loads.sort_by(|a, b| b.cmp(a));
            let quota = |rank| total / loads.len() + usize::from(rank < total % loads.len());
            let excess: usize =
                loads.iter().enumerate().map(|(rank, load)| load.saturating_sub(quota(rank))).sum();

            let revoked = rebalance(&mut members, &counts);
            assert!(!is_uniform || revoked == excess, "{revoked} revoked instead of {excess}");
            assert_eq!(rebalance(&mut members, &counts), 0);
            let settled: Vec<_> = members.iter().map(|member| member.owned.clone()).collect();
            assert_complete(&members, &counts, &settled);
            assert_eq!(STICKY.assign(&members, &counts), settled);
            for (rich, poor) in members.iter().flat_map(|rich| members.iter().map(move |poor| (rich, poor))) {
                let could_give = rich.owned.iter().any(|partition| poor.topics.contains(&partition.topic));
                assert!(!could_give || rich.owned.len() <= poor.owned.len() + 1);
            }
        }
    }
}

#[test]
fn sticky_scales_from_one_member_to_hundreds() {
    let counts: PartitionCounts = (0..100).map(|topic| (format!("t{topic}").into(), 200)).collect();
    let mut rng = rng();
    let mut members = vec![random_member(&mut rng, &counts, true)];
    rebalance(&mut members, &counts);
    members.extend((1..200).map(|_| random_member(&mut rng, &counts, true)));
    assert_eq!(rebalance(&mut members, &counts), 19_900);
    rebalance(&mut members, &counts);
    assert!(members.iter().all(|member| member.owned.len() == 100));
}

#[test]
fn java_and_librdkafka_names_are_accepted() {
    let java = "org.apache.kafka.clients.consumer";
    let classes = format!("{java}.RangeAssignor, {java}.RoundRobinAssignor,CooperativeStickyAssignor");
    for list in [classes.as_str(), "range,roundrobin,cooperative-sticky"] {
        assert_eq!(Vec::<Assignor>::parse(list).unwrap(), Assignor::ALL);
    }
    assert!(Assignor::parse(&format!("{java}.StickyAssignor")).is_err());
}
