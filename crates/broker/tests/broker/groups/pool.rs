//! Tests of groups while the shared memory pool is full of other state, and after a restart.

use weir_coordinator::partition_for;
use weir_protocol::messages::*;
use weir_protocol::records::Codec;

use super::member::{Member, all_offsets, commit_topic, delete};
use crate::support::{Client, Running};

const OFFSETS: usize = 16;

fn start() -> (Running, Client) {
    let server = Running::start(
        "memory.budget.bytes=24MiB\nhttp.listener=127.0.0.1:0\noffsets.topic.num.partitions=2\n\
         group.initial.rebalance.delay.ms=0",
    );
    let mut client = server.client();
    client.create(&[("t", OFFSETS as i32, &[])]);
    client.find_coordinator("any");
    (server, client)
}

fn commit(client: &mut Client, group: &str) -> ErrorCode {
    let mut topic = commit_topic("t", &std::array::from_fn::<_, OFFSETS, _>(|index| (index as i32, 1)));
    topic.partitions.iter_mut().for_each(|it| it.committed_metadata = Some("m".repeat(1000)));
    let request = OffsetCommitRequest {
        group_id: group.to_owned(),
        generation_id_or_member_epoch: -1,
        topics: vec![topic],
        ..Default::default()
    };
    client.call(&request, 7).topics[0].partitions[OFFSETS - 1].error_code
}

/// Creates groups in one partition of the offsets topic until one is refused.
fn fill(client: &mut Client, partition: i32) -> Vec<String> {
    let names = (0..).map(|number| format!("g{number}")).filter(|name| partition_for(name, 2) == partition);
    names.take_while(|name| commit(client, name).is_ok()).collect()
}

fn assert_loaded_after_restart(server: &mut Running, groups: &[String]) {
    server.restart();
    let mut client = server.client();
    client.find_coordinator("any");
    assert!(groups.iter().all(|group| all_offsets(&mut client, group).len() == OFFSETS));
}

#[test]
fn a_full_pool_refuses_new_state_keeps_existing_work_and_fits_after_a_restart() {
    let (mut server, mut client) = start();
    assert!(server.page("/health").contains(r#""status": "ok""#));
    let groups = fill(&mut client, 0);
    assert_eq!(commit(&mut client, "new"), ErrorCode::COORDINATOR_NOT_AVAILABLE);
    assert!(server.page("/health").contains(r#""status": "degraded""#));

    let mut create = |number: usize| {
        let topic = CreatableTopic {
            name: format!("t{number}"),
            num_partitions: 20,
            replication_factor: 1,
            ..Default::default()
        };
        client.call(&CreateTopicsRequest { topics: vec![topic], ..Default::default() }, 7).topics.remove(0)
    };
    let created = (0..).take_while(|number| create(*number).error_code.is_ok()).count();
    assert!(created > 20, "the groups left memory for only {created} topics");
    let refused = create(created);
    assert_eq!(refused.error_code, ErrorCode::POLICY_VIOLATION);
    assert!(refused.error_message.unwrap().contains("memory.budget.bytes"));

    assert_eq!(commit(&mut client, &groups[0]), ErrorCode::NONE);
    Member::new(&server, &groups[1]).try_settle().unwrap();
    server.client().produce("t", 0, Codec::Zstd, &[1]);
    assert_loaded_after_restart(&mut server, &groups);
}

#[test]
fn deleted_groups_do_not_keep_live_ones_from_loading() {
    let (mut server, mut client) = start();
    let mut live = Vec::new();
    for partition in 0..2 {
        let mut groups = fill(&mut client, partition);
        groups.iter().for_each(|group| assert_eq!(delete(&mut client, group), ErrorCode::NONE));
        groups.truncate(groups.len() * 48 / 100);
        live.extend(groups);
    }
    assert!(live.len() > 100 && live.iter().all(|group| commit(&mut client, group).is_ok()));
    assert_loaded_after_restart(&mut server, &live);
}
