//! Properties of the assignors, over seeded random groups.

use std::collections::BTreeSet;

use fastrand::Rng;

use super::*;
use crate::consumer_group::member::Metadata;

/// A topic catalog in which topic `tN` has the Nth partition count.
struct Counts(Vec<i32>);

fn id(topic: usize) -> Uuid {
    Uuid::from_halves(7, topic as u64)
}

impl TopicCatalog for Counts {
    fn version(&self) -> i64 {
        0
    }

    fn by_name(&self, name: &str) -> Option<(Uuid, i32)> {
        let topic: usize = name[1..].parse().ok()?;
        Some((id(topic), *self.0.get(topic)?))
    }

    fn name_of(&self, _: Uuid) -> Option<&str> {
        None
    }
}

/// The subscribed topics and the previous target assignment of each member.
type Members = Vec<(Vec<usize>, Assignment)>;

fn assign(assignor: Assignor, counts: &Counts, members: &Members) -> Vec<Assignment> {
    let mut group = ConsumerGroup::new("g".into(), 1);
    for (number, (topics, target)) in members.iter().enumerate() {
        let topics = TopicNames::new(topics.iter().map(|topic| format!("t{topic}")).collect());
        let metadata = Metadata { topics, ..Metadata::default() };
        group.add_member(Member {
            id: format!("m{number:05}").into(),
            metadata,
            target: target.clone(),
            ..Member::default()
        });
    }
    let targets = assignor.assign(&Subscriptions::of(&group).resolve(counts));
    let mut given = BTreeSet::new();
    for ((topics, _), target) in members.iter().zip(&targets) {
        assert!(
            target.by_topic().all(|(topic, _)| topics.iter().any(|it| id(*it) == topic)),
            "not subscribed"
        );
        assert!(target.iter().all(|partition| given.insert(*partition)), "assigned twice");
    }
    let subscribed: BTreeSet<usize> = members.iter().flat_map(|(topics, _)| topics.iter().copied()).collect();
    let all = subscribed
        .into_iter()
        .flat_map(|it| (0..*counts.0.get(it).unwrap_or(&0)).map(move |index| (id(it), index)));
    assert!(given.into_iter().eq(all), "not exactly the subscribed partitions");
    targets
}

fn random_counts(rng: &mut Rng) -> Counts {
    Counts((0..rng.usize(1..6)).map(|_| rng.i32(1..20)).collect())
}

/// The generated previous target assignments may overlap and may name partitions that do not exist.
fn random_members(rng: &mut Rng) -> Members {
    let member = |rng: &mut Rng| {
        let topics = (0..7).filter(|_| rng.bool()).collect();
        (topics, (0..rng.usize(0..30)).map(|_| (id(rng.usize(0..7)), rng.i32(-1..22))).collect())
    };
    (0..rng.usize(1..9)).map(|_| member(rng)).collect()
}

#[test]
fn uniform_leaves_no_partition_that_could_move_to_a_member_with_two_fewer() {
    for seed in weir_testkit::seeds(500) {
        let rng = &mut Rng::with_seed(seed);
        let (counts, members) = (random_counts(rng), random_members(rng));
        let targets = assign(Assignor::Uniform, &counts, &members);
        for donor in &targets {
            for ((topics, _), receiver) in members.iter().zip(&targets) {
                let could_move = donor.iter().any(|(topic, _)| topics.iter().any(|it| id(*it) == *topic));
                assert!(!could_move || donor.len() < receiver.len() + 2, "seed {seed}");
            }
        }
        let again: Members = members.into_iter().map(|(topics, _)| topics).zip(targets.clone()).collect();
        assert_eq!(assign(Assignor::Uniform, &counts, &again), targets, "seed {seed}: not a fixed point");
    }
}

#[test]
fn uniform_moves_the_fewest_partitions_when_equal_members_come_and_go() {
    for seed in weir_testkit::seeds(100) {
        let rng = &mut Rng::with_seed(seed);
        let counts = random_counts(rng);
        let total = counts.0.iter().sum::<i32>() as usize;
        let mut members = Members::new();
        for _ in 0..12 {
            members.retain(|_| rng.u8(0..5) > 0);
            members.extend(vec![((0..6).collect(), Assignment::default()); rng.usize(1..3)]);
            let targets = assign(Assignor::Uniform, &counts, &members);
            let (quota, extra) = (total / members.len(), total % members.len());
            assert!(targets.iter().all(|target| (quota..=quota + 1).contains(&target.len())), "seed {seed}");
            let above = members.iter().filter(|(_, before)| before.len() > quota).count();
            let most =
                members.iter().map(|(_, before)| before.len().min(quota)).sum::<usize>() + above.min(extra);
            let mut kept = 0;
            for ((_, before), after) in members.iter_mut().zip(targets) {
                kept += before.iter().filter(|partition| after.has(partition)).count();
                *before = after;
            }
            assert_eq!(kept, most, "seed {seed}");
        }
    }
}

#[test]
fn range_gives_contiguous_even_ranges_in_member_order() {
    for seed in weir_testkit::seeds(500) {
        let rng = &mut Rng::with_seed(seed);
        let (counts, members) = (random_counts(rng), random_members(rng));
        let targets = assign(Assignor::Range, &counts, &members);
        for (topic, count) in counts.0.iter().enumerate() {
            let subscribers = members.iter().zip(&targets).filter(|((topics, _), _)| topics.contains(&topic));
            let ranges: Vec<Vec<i32>> = subscribers
                .map(|(_, all)| all.iter().filter(|it| it.0 == id(topic)).map(|it| it.1).collect())
                .collect();
            let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else { continue };
            assert!(ranges.concat().into_iter().eq(0..*count), "seed {seed}");
            assert!(
                ranges.is_sorted_by_key(|it| usize::MAX - it.len()) && first.len() <= last.len() + 1,
                "seed {seed}"
            );
        }
    }
}

#[test]
fn large_groups_are_assigned_completely_also_when_balancing_is_cut_short() {
    let counts = Counts(vec![1_000; 50]);
    let equal = vec![((0..50).collect(), Assignment::default()); 1_000];
    assert!(assign(Assignor::Uniform, &counts, &equal).iter().all(|target| target.len() == 50));
    // Each member subscribes to a topic of its own, so no partition can move. Without its limit on attempts, the assignor
    // would try about 40 million moves.
    let counts = Counts((1..=500).collect());
    let disjoint = (0..500).map(|topic| (vec![topic], Assignment::default())).collect();
    assign(Assignor::Uniform, &counts, &disjoint);
}
