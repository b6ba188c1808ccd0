//! A rebalance is visible to the application only inside its polls, and commits cover only what it has processed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use tokio::sync::{Mutex, Notify};
use weir_client::{Error, MemberState, TopicPartition};
use weir_protocol::messages::ApiKey;

use crate::broker::{Action, Cluster, TIMEOUT, wait_until};
use crate::groups::{cluster, config};
use crate::member::Event::{Assigned, Revoked};
use crate::member::Member;
use crate::producer::{advance, within};

const MANUAL: &str = "enable.auto.commit=false";

async fn joined(cluster: &Cluster, properties: &[&str]) -> Member {
    let mut member = Member::subscribe(config(cluster, properties), &["t"]).await;
    member.until("it has all records", |member| member.records.len() == 4).await;
    member
}

/// Waits for more heartbeats, which gives the background tasks time to show any wrong behavior.
async fn heartbeats(cluster: &Cluster) {
    let count = cluster.count(ApiKey::Heartbeat);
    wait_until("more heartbeats arrive", || cluster.count(ApiKey::Heartbeat) >= count + 5).await;
}

fn rebalance(cluster: &Cluster) {
    cluster.group("g", |group| group.is_rebalancing = true);
}

fn committed(cluster: &Cluster) -> Option<i64> {
    cluster.group("g", |group| group.committed("t", 0))
}

#[tokio::test]
async fn nothing_is_revoked_after_a_poll_has_returned_or_was_cancelled() {
    for method in ["poll", "recv", "stream"] {
        let cluster = cluster();
        let mut member = joined(&cluster, &[MANUAL]).await;
        let mut stream = None;
        rebalance(&cluster);
        heartbeats(&cluster).await;
        match method {
            "poll" => drop(member.consumer.poll(Duration::ZERO).now_or_never()),
            "recv" => assert!(member.consumer.recv().now_or_never().is_none()),
            _ => assert!(stream.insert(member.consumer.stream()).next().now_or_never().is_none()),
        }
        heartbeats(&cluster).await;
        drop(stream);
        assert_eq!((member.events(), member.owned()), (vec![(Assigned, 2)], 2), "{method}");
        member.until("it has rebalanced", |member| member.events().len() == 3).await;
    }
}

#[tokio::test]
async fn an_assignment_waits_for_a_poll() {
    let cluster = cluster();
    let mut member = joined(&cluster, &[MANUAL]).await;
    let gate = crate::broker::Gate::default();
    let held = gate.clone();
    cluster.intercept_once(ApiKey::JoinGroup, move |_| Action::Hold(held.clone()));
    rebalance(&cluster);
    member.until("it has nothing", |member| member.owned() == 0).await;
    gate.open();
    heartbeats(&cluster).await;
    assert!(member.consumer.recv().now_or_never().is_none());
    heartbeats(&cluster).await;
    assert_eq!(member.owned(), 0);
    member.until("it is assigned", |member| member.owned() == 2).await;
}

#[tokio::test]
async fn a_callback_stands_still_while_its_poll_is_cancelled() {
    let cluster = cluster();
    let mut member = joined(&cluster, &[MANUAL]).await;
    let (began, proceed) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let signals = (began.clone(), proceed.clone());
    member.listen(move |event, consumer, _| {
        let (began, proceed) = signals.clone();
        async move {
            if event == Revoked {
                began.notify_one();
                proceed.notified().await;
                consumer.commit().await.unwrap();
            }
        }
    });
    rebalance(&cluster);
    tokio::select! {
        _ = member.consumer.recv() => panic!("recv returned during the callback"),
        () = within(began.notified()) => {}
    }
    proceed.notify_one();
    heartbeats(&cluster).await;
    assert_eq!((committed(&cluster), member.owned()), (None, 2));
    member.until("it commits", |_| committed(&cluster) == Some(2)).await;
}

#[tokio::test]
async fn an_interrupted_callback_releases_its_lock_but_cannot_commit() {
    let cluster = cluster();
    let mut member = joined(&cluster, &[MANUAL]).await;
    let (batch, began, refusals) =
        (Arc::new(Mutex::new(())), Arc::new(Notify::new()), Arc::new(AtomicUsize::new(0)));
    let proceed = Arc::new(Notify::new());
    let captured = (batch.clone(), began.clone(), proceed.clone(), refusals.clone());
    member.listen(move |_, consumer, _| {
        let (batch, began, proceed, refusals) = captured.clone();
        async move {
            let _batch = batch.lock().await;
            began.notify_one();
            proceed.notified().await;
            if let Err(Error::Usage(_)) = consumer.commit().await {
                refusals.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    rebalance(&cluster);
    tokio::select! {
        _ = member.consumer.recv() => panic!("recv returned during the callback"),
        () = within(began.notified()) => {}
    }
    proceed.notify_one();
    // An interrupted callback waits this long for the next poll.
    advance(Duration::from_secs(15)).await;
    drop(within(batch.lock()).await);
    assert_eq!((refusals.load(Ordering::Relaxed), committed(&cluster), member.owned()), (1, None, 2));
}

#[tokio::test]
async fn a_stream_counts_as_polling_only_while_it_is_awaited() {
    let cluster = cluster();
    let mut member = joined(&cluster, &[MANUAL, "max.poll.interval.ms=3000"]).await;
    let handle = member.consumer.handle();
    let mut stream = member.consumer.stream();
    // With the clock paused, a stall of the process does not count as time without a poll.
    tokio::time::pause();
    assert!(tokio::time::timeout(Duration::from_secs(4), stream.next()).await.is_err());
    assert_eq!((handle.status().membership, cluster.count(ApiKey::LeaveGroup)), (MemberState::Joined, 0));
    tokio::time::resume();
    wait_until("it leaves", || cluster.count(ApiKey::LeaveGroup) == 1).await;
}

#[tokio::test]
async fn a_rebalance_ends_a_batch_and_commits_it_only_at_the_next_poll() {
    let cluster = cluster();
    let mut member = Member::subscribe(config(&cluster, &["auto.commit.interval.ms=10"]), &["t"]).await;
    let handle = member.consumer.handle();
    let interrupt = async {
        wait_until("the records are collected", || {
            (0..2).all(|index| handle.lag(&TopicPartition::new("t", index)) == Some(0))
        })
        .await;
        heartbeats(&cluster).await;
        assert!(handle.positions().values().all(|position| position.offset == 0));
        rebalance(&cluster);
    };
    let (batch, ()) =
        tokio::join!(within(member.consumer.poll_batch(100, usize::MAX, 10 * TIMEOUT)), interrupt);
    assert_eq!(batch.unwrap().len(), 4);
    heartbeats(&cluster).await;
    assert_eq!((committed(&cluster).unwrap_or(0), member.events()), (0, vec![(Assigned, 2)]));
    member.until("it has rebalanced", |member| member.events().len() == 3).await;
    assert_eq!((committed(&cluster), member.records.len()), (Some(2), 0));
}

#[tokio::test]
async fn only_stored_offsets_of_owned_partitions_are_committed() {
    let cluster = cluster();
    let properties = ["enable.auto.offset.store=false", "auto.commit.interval.ms=10"];
    let mut member = Member::subscribe(config(&cluster, &properties), &["t"]).await;
    let mut records = within(member.consumer.poll_batch(4, usize::MAX, TIMEOUT)).await.unwrap();
    records.retain(|record| record.partition() == 0);
    member.poll_for(Duration::from_millis(100)).await;
    member.consumer.commit().await.unwrap();
    assert_eq!(committed(&cluster), None);
    member.consumer.store_offset(&records[0]).unwrap();
    wait_until("it is committed", || committed(&cluster) == Some(1)).await;
    member.consumer.store_offset(&records[1]).unwrap();
    member.consumer.store_offset(&records[0]).unwrap();
    member.consumer.unsubscribe().await.unwrap();
    assert_eq!(committed(&cluster), Some(2));
    assert!(matches!(member.consumer.store_offset(&records[0]), Err(Error::NotOwned { .. })));

    member.consumer.subscribe(["t"]).unwrap();
    member.until("it has positions", |member| member.consumer.positions().len() == 2).await;
    member.consumer.store_offset(&records[0]).unwrap();
    member.close().await;
    assert_eq!(committed(&cluster), Some(2), "a late worker moved the offset back");
}

#[tokio::test]
async fn close_ends_at_its_timeout() {
    let cluster = cluster();
    let member = joined(&cluster, &["request.timeout.ms=600000", "default.api.timeout.ms=600000"]).await;
    cluster.intercept(ApiKey::OffsetCommit, |_| Action::Stall);
    let error = within(member.consumer.close_within(Duration::from_millis(200))).await.unwrap_err();
    assert!(error.to_string().starts_with("closing the consumer timed out"), "{error}");
}

#[tokio::test]
async fn a_poll_returns_although_its_callback_waits_for_that() {
    let cluster = cluster();
    let mut member = joined(&cluster, &[MANUAL]).await;
    let (batch, began) = (Arc::new(Mutex::new(())), Arc::new(Notify::new()));
    let captured = (batch.clone(), began.clone());
    member.listen(move |_, _, _| {
        let (batch, began) = captured.clone();
        async move {
            began.notify_one();
            drop(batch.lock().await);
        }
    });
    let held = batch.lock().await;
    rebalance(&cluster);
    let polls = async {
        while began.notified().now_or_never().is_none() {
            member.consumer.poll(Duration::from_millis(20)).await.unwrap();
        }
    };
    within(polls).await;
    assert_eq!(member.owned(), 2);
    drop(held);
    member.until("it has rebalanced", |member| member.events().len() == 3).await;
}
