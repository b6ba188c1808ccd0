//! WriteShareGroupState: a partition's leader stores acknowledgements and delivery counts.

use weir_coordinator::share::{ShareState, StateCommand};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k85_write_share_group_state::*;

use crate::api::share_state::handler;

handler!(WriteShareGroupStateRequest, WriteShareGroupStateResponse, WriteStateResult, command, result);

fn command(it: &WritePartitionData) -> StateCommand {
    let mut update = ShareState::default();
    (update.state_epoch, update.leader_epoch) = (it.state_epoch, it.leader_epoch);
    (update.start_offset, update.delivery_complete_count) = (it.start_offset, it.delivery_complete_count);
    update.batches = it.state_batches.iter().map(Into::into).collect();
    StateCommand::Write(update)
}

fn result(partition: i32, error_code: ErrorCode, _: ShareState) -> WritePartitionResult {
    WritePartitionResult { partition, error_code, ..Default::default() }
}
