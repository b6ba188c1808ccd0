//! Compares how weir and Kafka refuse requests for share groups, streams groups and delegation tokens, in every API version.
//! `tests/groups/test_beside_kafka.py` compares successful requests, in the newest versions.

use weir_protocol::messages::*;

use super::pair::{Both, Pair, Release};
use super::probes::new;
use crate::support::Call;

fn ask<C: Call + Clone>(pair: &mut Pair, request: &C) {
    for version in pair.served(C::API) {
        pair.ask(version, request);
    }
}

pub(crate) fn compare(pair: &mut Pair) {
    pair.scene("tokens on a plaintext listener");
    ask(pair, &CreateDelegationTokenRequest::default());
    ask(pair, &RenewDelegationTokenRequest::default());
    ask(pair, &ExpireDelegationTokenRequest::default());
    ask(pair, &DescribeDelegationTokenRequest::default());
    if pair.release == Release::Kafka4_4 {
        pair.upgrade("share.version", 1);
        pair.upgrade("streams.version", 1);
        absent_group(pair);
    }
}

fn absent_group(pair: &mut Pair) {
    let id = || "absent".to_owned();
    pair.settle(0, &Both::same(new!(FindCoordinatorRequest { key: id() })), |it| it.error_code.is_ok());
    let describe = new!(ShareGroupDescribeRequest { group_ids: vec![id()] });
    pair.settle(1, &Both::same(describe.clone()), |it| {
        it.groups[0].error_code == ErrorCode::GROUP_ID_NOT_FOUND
    });
    pair.scene("an absent group");
    ask(pair, &describe);
    ask(pair, &new!(StreamsGroupDescribeRequest { group_ids: vec![id()] }));
    ask(pair, &new!(ShareGroupHeartbeatRequest { group_id: id(), member_id: id(), member_epoch: 5 }));
    ask(pair, &new!(StreamsGroupHeartbeatRequest { group_id: id(), member_id: id(), member_epoch: 5 }));
    ask(
        pair,
        &new!(ShareFetchRequest { group_id: Some(id()), member_id: Some(id()), share_session_epoch: 5 }),
    );
    ask(
        pair,
        &new!(ShareAcknowledgeRequest {
            group_id: Some(id()),
            member_id: Some(id()),
            share_session_epoch: 5
        }),
    );
    let groups =
        vec![new!(DescribeShareGroupOffsetsRequestGroup { group_id: id(), topics: Some(Vec::new()) })];
    ask(pair, &new!(DescribeShareGroupOffsetsRequest { groups }));
    ask(pair, &new!(DeleteShareGroupOffsetsRequest { group_id: id() }));
    ask(pair, &new!(StreamsGroupTopologyDescriptionUpdateRequest { group_id: id(), member_id: id() }));
    ask(pair, &new!(InitializeShareGroupStateRequest { group_id: id() }));
    ask(pair, &new!(ReadShareGroupStateRequest { group_id: id() }));
    ask(pair, &new!(WriteShareGroupStateRequest { group_id: id() }));
    ask(pair, &new!(DeleteShareGroupStateRequest { group_id: id() }));
    ask(pair, &new!(ReadShareGroupStateSummaryRequest { group_id: id() }));
    pair.scene("an empty group id");
    ask(pair, &AlterShareGroupOffsetsRequest::default());
}
