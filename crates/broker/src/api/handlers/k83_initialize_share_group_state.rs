//! InitializeShareGroupState: a group coordinator creates or resets the state of share partitions.

use weir_coordinator::share::{ShareState, StateCommand};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k83_initialize_share_group_state::*;

use crate::api::share_state::handler;

handler!(
    InitializeShareGroupStateRequest,
    InitializeShareGroupStateResponse,
    InitializeStateResult,
    command,
    result
);

fn command(it: &InitializePartitionData) -> StateCommand {
    StateCommand::Initialize(it.state_epoch, it.start_offset)
}

fn result(partition: i32, error_code: ErrorCode, _: ShareState) -> InitializePartitionResult {
    InitializePartitionResult { partition, error_code, ..Default::default() }
}
