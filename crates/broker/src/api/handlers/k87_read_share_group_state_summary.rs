//! ReadShareGroupStateSummary: a group coordinator reads the start offsets of share partitions.

use weir_coordinator::share::{ShareState, StateCommand};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k87_read_share_group_state_summary::*;

use crate::api::share_state::handler;

handler!(
    ReadShareGroupStateSummaryRequest,
    ReadShareGroupStateSummaryResponse,
    ReadStateSummaryResult,
    command,
    result
);

fn command(_: &SummaryPartitionData) -> StateCommand {
    StateCommand::Summarize
}

fn result(partition: i32, error_code: ErrorCode, state: ShareState) -> SummaryPartitionResult {
    SummaryPartitionResult {
        partition,
        error_code,
        state_epoch: state.state_epoch,
        leader_epoch: state.leader_epoch,
        start_offset: state.start_offset,
        delivery_complete_count: state.delivery_complete_count,
        ..Default::default()
    }
}
