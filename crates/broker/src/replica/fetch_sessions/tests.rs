//! Tests of fetch sessions through their cache.

use std::sync::Arc;
use std::time::Instant;

use weir_budget::Budget;

use super::cache::MIN_EVICTION;
use super::session::{NAME_UNITS, SESSION_UNITS};
use super::table::SessionStats;
use super::*;
use crate::plan::SESSION_PARTITION_BYTES;

fn sessions_of(slots: usize, units: usize) -> FetchSessions {
    FetchSessions::new(slots, units, &Budget::root("sessions", u64::MAX))
}

#[test]
fn sessions_are_limited_by_memory_and_idle_ones_give_it_back() {
    let budget = Budget::root("sessions", SESSION_UNITS as u64 * SESSION_PARTITION_BYTES);
    let (sessions, now) = (FetchSessions::new(10, 1000, &budget), Instant::now());
    let begin = |id| {
        let request = SessionRequest {
            session_id: 0,
            epoch: 0,
            uses_topic_ids: false,
            wanted: Vec::new(),
            forgotten: Vec::new(),
            own_names: 0,
            owner: 0,
        };
        sessions.begin(request, now, || id).unwrap().0.session_id()
    };
    assert_eq!((begin(1), begin(2)), (1, 0));
    sessions.evict_idle(now);
    assert_eq!(budget.used(), budget.limit());
    sessions.evict_idle(now + MIN_EVICTION);
    assert_eq!((budget.used(), begin(3)), (0, 3));
}

fn wanted(partition: i32, fetch_offset: i64) -> Wanted {
    Wanted {
        topic: TopicKey::Name(Arc::from("t")),
        partition,
        current_leader_epoch: -1,
        fetch_offset,
        last_fetched_epoch: -1,
        max_bytes: 1,
        log_start_offset: -1,
    }
}

fn request(session_id: i32, epoch: i32, wanted: Vec<Wanted>) -> SessionRequest {
    let wanted = wanted.into_iter().map(Cached::new).collect();
    SessionRequest {
        session_id,
        epoch,
        uses_topic_ids: false,
        wanted,
        forgotten: Vec::new(),
        own_names: 0,
        owner: 0,
    }
}

fn positions(context: &Context) -> Vec<(i32, i64)> {
    let mut session = context.session().lock();
    let (partitions, order, _) = session.visit();
    order
        .into_iter()
        .flatten()
        .map(|at| &partitions[at].wanted)
        .map(|it| (it.partition, it.fetch_offset))
        .collect()
}

#[test]
fn a_session_remembers_updates_forgets_and_counts_epochs() {
    let sessions = sessions_of(10, 100);
    let now = Instant::now();
    let (full, _) = sessions.begin(request(0, 0, vec![wanted(0, 5), wanted(1, 6)]), now, || 42).unwrap();
    assert_eq!(full.session_id(), 42);
    let mut second = request(42, 1, vec![wanted(1, 9), wanted(2, 0)]);
    second.forgotten.push((TopicKey::Name(Arc::from("t")), 0));
    let (context, _) = sessions.begin(second, now, || 0).unwrap();
    let mut seen = positions(&context);
    seen.sort_unstable();
    assert_eq!(seen, [(1, 9), (2, 0)]);
    assert_eq!(sessions.begin(request(42, 1, vec![]), now, || 0).unwrap_err(), SessionError::InvalidEpoch);
    assert!(matches!(sessions.begin(request(42, 2, vec![]), now, || 0), Ok((Context::Incremental(_), None))));
    assert_eq!(sessions.begin(request(43, 2, vec![]), now, || 0).unwrap_err(), SessionError::NotFound);
    assert_eq!(sessions.stats(), SessionStats { sessions: 1, partitions: 2, evictions: 0 });
}

#[test]
fn a_session_without_partitions_can_begin_and_ends_when_it_loses_its_last() {
    let sessions = sessions_of(10, 100);
    let now = Instant::now();
    assert_eq!(sessions.begin(request(0, 0, vec![]), now, || 9).unwrap().0.session_id(), 9);
    let mut forgets = request(9, 1, vec![wanted(0, 0)]);
    forgets.forgotten.push((TopicKey::Name(Arc::from("t")), 0));
    let context = sessions.begin(forgets, now, || 0).unwrap().0;
    assert_eq!((context.session_id(), positions(&context)), (0, vec![]));
    assert_eq!(sessions.begin(request(9, 2, vec![]), now, || 0).unwrap_err(), SessionError::NotFound);
    assert_eq!(sessions.stats(), SessionStats::default());
}

#[test]
fn the_final_epoch_closes_and_a_changed_topic_mode_is_refused() {
    let sessions = sessions_of(10, 100);
    let now = Instant::now();
    sessions.begin(request(0, 0, vec![wanted(0, 0)]), now, || 7).unwrap();
    for list in [vec![wanted(0, 0)], vec![]] {
        let by_id = SessionRequest { uses_topic_ids: true, ..request(7, 1, list) };
        assert_eq!(sessions.begin(by_id, now, || 0).unwrap_err(), SessionError::TopicIdMode);
    }
    assert!(matches!(sessions.begin(request(7, -1, vec![]), now, || 0), Ok((Context::Sessionless(_), None))));
    assert_eq!(sessions.stats(), SessionStats::default());
}

#[test]
fn slots_and_partitions_are_limited_and_only_long_idle_sessions_give_way() {
    let sessions = sessions_of(2, 5 + 2 * SESSION_UNITS);
    let start = Instant::now();
    let mut id = 0;
    let mut open = |count: i32, now| {
        id += 1;
        let list = (0..count).map(|partition| wanted(partition, 0)).collect();
        let (context, limit) = sessions.begin(request(0, 0, list), now, || id).unwrap();
        (context.session_id(), limit)
    };
    let slots = Some("max.incremental.fetch.session.cache.slots");
    let partitions = Some("max.fetch.session.partitions");
    assert_eq!((open(2, start), open(2, start)), ((1, None), (2, None)));
    assert_eq!(open(1, start), (0, slots), "both slots are taken");
    assert_eq!(open(100, start), (0, partitions), "it never fits");
    let later = start + MIN_EVICTION;
    assert_eq!(open(3, later), (5, None), "an idle one gives way");
    assert_eq!(sessions.stats().partitions, 5);
    let grow = request(5, 1, (0..4).map(|partition| wanted(partition, 0)).collect());
    assert_eq!(sessions.begin(grow, later, || 0).unwrap_err(), SessionError::Full, "beyond the partitions");
    assert_eq!(sessions.stats().partitions, 2);
    assert_eq!(sessions.write().units(), 2 + SESSION_UNITS);
}

#[test]
fn names_of_unknown_topics_are_charged_and_those_that_no_topic_can_have_are_not_kept() {
    let sessions = sessions_of(9, SESSION_UNITS + 1 + NAME_UNITS);
    let named = |name: &str| {
        let list = vec![Wanted { topic: TopicKey::Name(Arc::from(name)), ..wanted(0, 0) }];
        SessionRequest { own_names: 1, ..request(0, 0, list) }
    };
    let begin = |request| sessions.begin(request, Instant::now(), || 1).unwrap().0.session_id();
    assert_eq!(begin(named(&"x".repeat(MAX_NAME_BYTES + 1))), 0);
    assert_eq!(begin(named("nowhere")), 1);
    assert_eq!(sessions.write().units(), SESSION_UNITS + 1 + NAME_UNITS);
    assert_eq!(begin(named("elsewhere")), 0, "the units are used up");
}

#[test]
fn the_next_response_starts_after_the_last_partition_that_gave_data() {
    let sessions = sessions_of(2, 50);
    let (context, _) =
        sessions.begin(request(0, 0, (0..3).map(|p| wanted(p, 0)).collect()), Instant::now(), || 1).unwrap();
    context.session().lock().rotate_after(0);
    assert_eq!(positions(&context).iter().map(|(p, _)| *p).collect::<Vec<_>>(), [1, 2, 0]);
    context.session().lock().rotate_after(2);
    assert_eq!(positions(&context).iter().map(|(p, _)| *p).collect::<Vec<_>>(), [0, 1, 2]);
}

#[test]
fn all_partitions_take_turns_although_the_client_removes_those_that_it_has_records_of() {
    for buffered in 1..4 {
        let (sessions, now) = (sessions_of(2, 50), Instant::now());
        let (context, _) =
            sessions.begin(request(0, 0, (0..8).map(|p| wanted(p, 0)).collect()), now, || 1).unwrap();
        let mut served = Vec::new();
        for epoch in 1..=24 {
            let (position, partition) = {
                let mut session = context.session().lock();
                let (partitions, [first, _], _) = session.visit();
                (first.start, partitions[first.start].wanted.partition)
            };
            context.session().lock().rotate_after(position);
            served.push(partition);
            let drained = served.iter().rev().nth(buffered).map(|it| wanted(*it, 0));
            let forgotten = vec![(wanted(partition, 0).topic, partition)];
            let next = SessionRequest { forgotten, ..request(1, epoch, drained.into_iter().collect()) };
            sessions.begin(next, now, || 2).unwrap();
        }
        assert_eq!(served, Vec::from_iter((0..24).map(|turn| turn % 8)), "{buffered}");
    }
}

#[test]
fn a_session_that_ended_holds_nothing_also_where_a_fetch_still_waits_for_it() {
    let sessions = sessions_of(2, 100);
    let now = Instant::now();
    let (waits, _) = sessions.begin(request(0, 0, vec![wanted(0, 0)]), now, || 7).unwrap();
    assert!(matches!(sessions.begin(request(7, -1, vec![]), now, || 0), Ok((Context::Sessionless(_), _))));
    assert_eq!((waits.session_id(), waits.session().lock().partitions.capacity()), (7, 0));
}

#[test]
fn many_partitions_come_and_go_at_once_as_one_by_one() {
    let sessions = sessions_of(2, 5000);
    let now = Instant::now();
    let each = |range: std::ops::Range<i32>| range.map(|partition| wanted(partition, 1)).rev();
    let list = each(0..1000).filter(|it| it.partition % 3 == 0).collect();
    sessions.begin(request(0, 0, list), now, || 1).unwrap();
    // The next request names the partitions already in the fetch session, and new ones before, between and
    // after them. It names some partitions twice.
    let mut list: Vec<Wanted> = each(0..1200).collect();
    list.extend((0..1200).filter(|partition| partition % 2 == 0).map(|partition| wanted(partition, 2)));
    let (context, _) = sessions.begin(request(1, 1, list), now, || 0).unwrap();
    let expected = |partition: i32| (partition, if partition % 2 == 0 { 2 } else { 1 });
    assert_eq!(positions(&context), (0..1200).map(expected).collect::<Vec<_>>());
    let mut forgets = request(1, 2, vec![wanted(5000, 3), wanted(-1, 3)]);
    forgets.forgotten = (1..3000).rev().map(|number| (TopicKey::Name(Arc::from("t")), number)).collect();
    let (context, _) = sessions.begin(forgets, now, || 0).unwrap();
    assert_eq!(positions(&context), [(-1, 3), (0, 2), (5000, 3)]);
    assert_eq!(sessions.stats().partitions, 3);
    // The fetch session is no longer charged for the removed partitions, so its vector must have freed their
    // capacity.
    assert!(context.session().lock().partitions.capacity() <= 4);
}

#[test]
fn of_a_partition_that_is_named_twice_the_last_counts() {
    let sessions = sessions_of(2, 50);
    let list = vec![wanted(1, 1), wanted(0, 2), wanted(1, 3)];
    let (context, _) = sessions.begin(request(0, 0, list), Instant::now(), || 1).unwrap();
    assert_eq!(positions(&context), [(0, 2), (1, 3)]);
}
