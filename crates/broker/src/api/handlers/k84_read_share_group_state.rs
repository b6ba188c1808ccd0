//! ReadShareGroupState: a partition's leader takes over the state of share partitions.

use weir_coordinator::share::{ShareState, StateCommand};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k84_read_share_group_state::*;

use crate::api::share_state::handler;

handler!(ReadShareGroupStateRequest, ReadShareGroupStateResponse, ReadStateResult, command, result);

fn command(it: &ReadPartitionData) -> StateCommand {
    StateCommand::Read(it.leader_epoch)
}

fn result(partition: i32, error_code: ErrorCode, state: ShareState) -> ReadPartitionResult {
    ReadPartitionResult {
        partition,
        error_code,
        state_epoch: state.state_epoch,
        start_offset: state.start_offset,
        state_batches: state.batches.iter().map(Into::into).collect(),
        ..Default::default()
    }
}
