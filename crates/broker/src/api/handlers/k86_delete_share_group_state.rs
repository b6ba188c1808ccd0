//! DeleteShareGroupState: a group coordinator deletes the state of share partitions.

use weir_coordinator::share::{ShareState, StateCommand};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k86_delete_share_group_state::*;

use crate::api::share_state::handler;

handler!(DeleteShareGroupStateRequest, DeleteShareGroupStateResponse, DeleteStateResult, command, result);

fn command(_: &DeletePartitionData) -> StateCommand {
    StateCommand::Delete
}

fn result(partition: i32, error_code: ErrorCode, _: ShareState) -> DeletePartitionResult {
    DeletePartitionResult { partition, error_code, ..Default::default() }
}
