//! Each rule of the leader, on broker 1 with the followers 2 and 3.

use super::*;

const LAG_MS: i64 = 1000;
const BROKER_EPOCH: i64 = 70;

fn state(partition_epoch: i32, isr: &[i32]) -> PartitionState<'_> {
    PartitionState { leader_epoch: 5, partition_epoch, replicas: &[1, 2, 3], isr, is_recovering: false }
}

/// Creates a newly elected leader whose log end offset is 10 and whose high watermark is 8.
fn elected(isr: &[i32], min_isr: i32) -> Leader {
    Leader::new(1, state(20, isr), min_isr, 10, 8, 0)
}

fn at(log_end: i64, now_ms: i64) -> Moment {
    Moment { log_end, now_ms, max_lag_ms: LAG_MS }
}

fn position(replica_id: i32, fetch_offset: i64) -> Position {
    Position { replica_id, broker_epoch: BROKER_EPOCH, fetch_offset, log_start_offset: 0 }
}

/// Simulates a fetch of follower `id` at `offset`, and returns the leader's new high watermark.
fn fetch(leader: &mut Leader, id: i32, offset: i64, at: Moment) -> i64 {
    leader.fetched(position(id, offset), at, -1, || Some(BROKER_EPOCH)).unwrap();
    leader.advance(at.log_end);
    leader.high_watermark()
}

fn accept(leader: &mut Leader, isr: &[i32]) {
    let sent = leader.proposal().unwrap().clone();
    let committed = Committed { leader_epoch: 5, partition_epoch: sent.partition_epoch + 1, isr };
    leader.resolve(&sent, Ok(committed), 0);
}

#[test]
fn the_high_watermark_is_the_shortest_log_of_the_isr_and_never_falls() {
    let mut leader = elected(&[1, 2, 3], 2);
    assert_eq!(fetch(&mut leader, 2, 30, at(30, 1)), 8, "3 has not fetched");
    assert!(!leader.has_current_high_watermark());
    assert_eq!(fetch(&mut leader, 3, 20, at(30, 1)), 20);
    assert_eq!(fetch(&mut leader, 3, 15, at(30, 1)), 20);
    assert!(leader.has_current_high_watermark());
}

#[test]
fn the_high_watermark_waits_for_a_follower_that_lacks_only_the_log_start() {
    let mut leader = elected(&[1], 1);
    for (log_start_offset, joins) in [(0, false), (7, false), (8, true)] {
        let position = Position { log_start_offset, ..position(2, 10) };
        assert_eq!(leader.fetched(position, at(10, 1), 8, || Some(BROKER_EPOCH)), Ok(joins));
        leader.advance(20);
        assert_eq!(leader.high_watermark(), 10);
    }
}

#[test]
fn the_high_watermark_stands_still_below_the_minimum_isr() {
    let mut leader = elected(&[1], 2);
    assert_eq!(leader.advance(30), None);
    assert_eq!(fetch(&mut leader, 2, 30, at(30, 1)), 8, "a pending member does not count");
    accept(&mut leader, &[1, 2]);
    assert_eq!(leader.advance(30), Some(30));
    let mut leader = elected(&[1], 2);
    leader.set_min_insync_replicas(1);
    assert_eq!(leader.advance(30), Some(30));
    let single = PartitionState { replicas: &[1], ..state(0, &[1]) };
    assert_eq!(Leader::new(1, single, 2, 10, 8, 0).advance(10), Some(10), "no more than there are replicas");
}

#[test]
fn a_lagging_follower_holds_the_high_watermark_until_its_removal_is_committed() {
    let mut leader = elected(&[1, 2, 3], 2);
    fetch(&mut leader, 3, 10, at(10, 0));
    fetch(&mut leader, 2, 30, at(30, LAG_MS));
    leader.check_lag(at(30, LAG_MS), |_| None);
    assert_eq!(leader.proposal(), None);
    leader.check_lag(at(30, LAG_MS + 1), |_| None);
    let proposal = leader.proposal().unwrap();
    assert_eq!((proposal.change, &proposal.followers[..]), (Change::Shrink, &[(2, BROKER_EPOCH)][..]));
    assert_eq!((leader.advance(30), leader.isr_size()), (None, 3));
    accept(&mut leader, &[1, 2]);
    assert_eq!((leader.advance(30), leader.isr_size()), (Some(30), 2));
}

#[test]
fn followers_stay_in_sync_on_an_idle_log_and_one_fetch_behind_a_busy_one() {
    let mut leader = elected(&[1, 2], 1);
    fetch(&mut leader, 2, 10, at(10, 0));
    leader.check_lag(at(10, 100 * LAG_MS), |_| None);
    fetch(&mut leader, 2, 10, at(10, 100 * LAG_MS));
    for round in 1..100 {
        let now = at(10 + round, 100 * LAG_MS + round * LAG_MS / 4);
        fetch(&mut leader, 2, 10 + round - 1, now);
        leader.check_lag(now, |_| None);
    }
    assert_eq!(leader.proposal(), None);
}

#[test]
fn a_follower_joins_only_with_all_committed_records_and_its_active_broker_epoch() {
    let mut leader = elected(&[1, 2], 2);
    let mut proposes =
        |offset, active| leader.fetched(position(3, offset), at(12, 1), -1, || active).unwrap();
    assert!(!proposes(9, Some(BROKER_EPOCH)), "at the high watermark, but below the start of the epoch");
    assert!(!proposes(10, None), "fenced");
    assert!(!proposes(10, Some(BROKER_EPOCH + 1)), "an earlier incarnation");
    assert!(proposes(10, Some(BROKER_EPOCH)));
    assert!(!proposes(11, Some(BROKER_EPOCH)), "one proposal at a time");
    assert_eq!(leader.proposal().unwrap().followers, [(2, -1), (3, BROKER_EPOCH)]);
    assert_eq!(fetch(&mut leader, 2, 12, at(12, 1)), 11, "the pending member counts");
}

#[test]
fn a_proposal_keeps_the_broker_epoch_under_which_the_follower_caught_up() {
    let mut leader = elected(&[1], 1);
    fetch(&mut leader, 3, 10, at(10, 1));
    let wiped = Position { broker_epoch: BROKER_EPOCH + 1, ..position(3, 0) };
    leader.fetched(wiped, at(10, 2), -1, || Some(BROKER_EPOCH + 1)).unwrap();
    assert_eq!(leader.proposal().unwrap().followers, [(3, BROKER_EPOCH)]);
    assert_eq!(
        leader.fetched(position(3, 10), at(10, 3), -1, || None),
        Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
    );
    assert_eq!(leader.fetched(position(4, 10), at(10, 3), -1, || None), Err(ErrorCode::UNKNOWN_LEADER_EPOCH));
}

#[test]
fn the_high_watermark_waits_for_a_follower_that_is_about_to_join_but_not_for_ever() {
    let mut leader = elected(&[1], 1);
    leader.advance(20);
    fetch(&mut leader, 3, 0, at(20, 0));
    leader.advance(30);
    assert_eq!((fetch(&mut leader, 3, 20, at(40, 1)), leader.proposal()), (30, None));
    leader.check_lag(at(40, LAG_MS + 1), |_| Some(BROKER_EPOCH));
    assert_eq!(leader.advance(40), Some(40));
}

#[test]
fn the_high_watermark_does_not_wait_for_the_backlog_of_a_fenced_or_restarted_follower() {
    for restarts in [false, true] {
        let mut leader = elected(&[1, 3], 1);
        fetch(&mut leader, 3, 10, at(10, 0));
        leader.update(state(21, &[1]), 1);
        if restarts {
            leader.fetched(position(3, 10), at(10, 2), -1, || None).unwrap();
        }
        leader.advance(100);
        let broker_epoch = BROKER_EPOCH + i64::from(restarts);
        let mut fetch = |offset, log_end| {
            let position = Position { broker_epoch, ..position(3, offset) };
            let joins = leader.fetched(position, at(log_end, 3), -1, || Some(broker_epoch)).unwrap();
            (leader.advance(log_end + 5), joins)
        };
        assert_eq!([fetch(10, 100), fetch(60, 110)], [(Some(105), false), (Some(115), false)]);
        assert_eq!([fetch(110, 120), fetch(120, 130)], [(None, false), (Some(120), true)]);
    }
}

#[test]
fn only_a_certain_refusal_returns_to_the_committed_isr() {
    for (code, is_resent, is_awaited) in [
        (ErrorCode::INELIGIBLE_REPLICA, false, false),
        (ErrorCode::OPERATION_NOT_ATTEMPTED, false, false),
        (ErrorCode::INVALID_UPDATE_VERSION, false, true),
        (ErrorCode::FENCED_LEADER_EPOCH, false, true),
        (ErrorCode::NEW_LEADER_ELECTED, false, true),
        (ErrorCode::NOT_CONTROLLER, true, true),
        (ErrorCode::STALE_BROKER_EPOCH, true, true),
    ] {
        let mut leader = elected(&[1], 1);
        fetch(&mut leader, 3, 10, at(10, 1));
        let sent = leader.proposal().unwrap().clone();
        leader.resolve(&sent, Err(code), 2);
        assert_eq!(
            (leader.proposal().is_some(), leader.advance(20).is_none()),
            (is_resent, is_awaited),
            "{code:?}"
        );
    }
}

#[test]
fn a_refusal_is_unresolved_from_the_first_error_until_the_partition_changes() {
    let mut leader = elected(&[1], 1);
    fetch(&mut leader, 3, 10, at(10, 1));
    let sent = leader.proposal().unwrap().clone();
    assert_eq!(leader.unresolved_refusal(5), None);
    leader.note_refusal(&sent, ErrorCode::STALE_BROKER_EPOCH, 10);
    assert_eq!(leader.proposal(), Some(&sent));
    leader.resolve(&sent, Err(ErrorCode::INVALID_UPDATE_VERSION), 20);
    leader.update(state(20, &[1]), 30);
    assert_eq!(leader.unresolved_refusal(50), Some((ErrorCode::INVALID_UPDATE_VERSION, 40)));
    leader.update(state(21, &[1]), 60);
    assert_eq!(leader.unresolved_refusal(70), None);

    fetch(&mut leader, 3, 10, at(10, 80));
    let sent = leader.proposal().unwrap().clone();
    leader.resolve(&sent, Err(ErrorCode::INELIGIBLE_REPLICA), 90);
    assert_eq!(leader.unresolved_refusal(100), None);
}

#[test]
fn a_record_that_a_response_has_overtaken_changes_only_the_replicas() {
    let mut leader = elected(&[1], 1);
    fetch(&mut leader, 2, 10, at(10, 1));
    accept(&mut leader, &[1, 2]);
    fetch(&mut leader, 3, 10, at(10, 1));
    let sent = leader.proposal().unwrap().clone();
    leader.update(PartitionState { replicas: &[1, 2, 3, 4], ..state(21, &[1, 2]) }, 2);
    assert_eq!((leader.proposal(), leader.followers().len()), (Some(&sent), 3));
    leader.update(state(23, &[1]), 2);
    leader.resolve(&sent, Ok(Committed { leader_epoch: 5, partition_epoch: 22, isr: &[1, 2, 3] }), 3);
    assert_eq!((leader.proposal(), leader.isr_size(), leader.followers().len()), (None, 1, 2));
}

#[test]
fn an_unclean_leader_reports_its_recovery_before_the_isr_grows() {
    let mut leader = Leader::new(1, PartitionState { is_recovering: true, ..state(20, &[1]) }, 1, 10, 8, 0);
    fetch(&mut leader, 2, 10, at(10, 1));
    let proposal = leader.proposal().unwrap();
    assert_eq!((proposal.change, proposal.followers.len()), (Change::Recover, 0));
    accept(&mut leader, &[1]);
    fetch(&mut leader, 2, 10, at(10, 1));
    assert_eq!(leader.proposal().unwrap().change, Change::Expand);
}

#[test]
fn the_low_watermark_and_the_read_replica_follow_the_fetches() {
    let mut leader = elected(&[1, 2, 3], 1);
    leader.fetched(Position { log_start_offset: 4, ..position(2, 9) }, at(10, 1), -1, || None).unwrap();
    assert_eq!((leader.low_watermark(6, |_| true), leader.low_watermark(6, |id| id == 2)), (-1, 4));
    assert_eq!(
        [-1, 3, 4, 9, 10].map(|it| leader.read_replica(it, |_| true)),
        [None, None, Some(2), Some(2), None]
    );
    fetch(&mut leader, 3, 10, at(10, 1));
    assert_eq!((leader.read_replica(5, |_| true), leader.read_replica(5, |id| id == 2)), (Some(3), Some(2)));
    leader.update(state(21, &[1, 2]), 2);
    assert_eq!(leader.read_replica(5, |id| id == 3), None);
}

#[test]
fn logs_diverge_where_the_epoch_or_its_end_differs() {
    let end = |epoch, end_offset| Some(EpochEnd { epoch, end_offset });
    assert_eq!(divergence(3, 50, 0, end(3, 50)), Ok(None));
    assert_eq!(divergence(3, 51, 0, end(3, 50)), Ok(end(3, 50)));
    assert_eq!(divergence(3, 50, 0, end(2, 50)), Ok(end(2, 50)));
    assert_eq!(divergence(3, 50, 0, None), Err(ErrorCode::OFFSET_OUT_OF_RANGE));
    assert_eq!(divergence(3, 50, 60, end(2, 60)), Err(ErrorCode::OFFSET_OUT_OF_RANGE));
}
