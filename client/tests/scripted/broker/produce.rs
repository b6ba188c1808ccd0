//! The scripted broker's handlers for InitProducerId and for Produce, with the sequence checks of idempotent producers.

use weir_protocol::messages::*;
use weir_protocol::records::{BatchHeader, Crc32c, increment_sequence};

use super::log::header_of;
use super::{Partition, Request, State};

/// How many batches of a producer Kafka recognizes as duplicates.
const REMEMBERED_BATCHES: usize = 5;

/// The headers of a producer's latest batches, oldest first. All have the same producer epoch.
pub(super) type ProducerState = Vec<BatchHeader>;

pub(super) fn produce(state: &mut State, from: &Request) -> Option<ProduceResponse> {
    let request: ProduceRequest = from.decode();
    let mut write = |topic: &str, data: PartitionProduceData| {
        let mut result =
            PartitionProduceResponse { index: data.index, base_offset: -1, ..Default::default() };
        let appended = state.led_by(from.node, topic, data.index, -1).and_then(|partition| {
            result.log_start_offset = partition.start_offset;
            append(partition, data.records.unwrap_or_default())
        });
        match appended {
            Ok(base_offset) => PartitionProduceResponse { base_offset, ..result },
            Err(error_code) => PartitionProduceResponse { error_code, ..result },
        }
    };
    let responses = request.topic_data.into_iter().map(|topic| TopicProduceResponse {
        partition_responses: topic.partition_data.into_iter().map(|data| write(&topic.name, data)).collect(),
        name: topic.name,
        ..Default::default()
    });
    let response = ProduceResponse { responses: responses.collect(), ..Default::default() };
    (request.acks != 0).then_some(response)
}

fn append(partition: &mut Partition, batch: Vec<u8>) -> Result<i64, ErrorCode> {
    let header = BatchHeader { base_offset: partition.end_offset, ..header_of(&batch) };
    assert_eq!(header.size_bytes(), batch.len(), "a Produce request has one batch per partition");
    assert_eq!(header.crc, Crc32c::of(&batch[21..]), "the batch's checksum");
    assert_eq!(header.record_count, header.last_offset_delta + 1, "the batch's record count");
    if header.has_producer_id() {
        let recent = partition.producers.entry(header.producer_id).or_default();
        let identity =
            |batch: &BatchHeader| (batch.producer_epoch, batch.base_sequence, batch.last_sequence());
        if let Some(original) = recent.iter().find(|batch| identity(batch) == identity(&header)) {
            return Ok(original.base_offset);
        }
        // Since KIP-360, a producer without state may begin at any sequence.
        if let Some(last) = recent.last() {
            let is_new_epoch = header.producer_epoch > last.producer_epoch;
            let expected = if is_new_epoch { 0 } else { increment_sequence(last.last_sequence(), 1) };
            if header.producer_epoch < last.producer_epoch {
                return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
            } else if header.base_sequence != expected {
                return Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
            }
        }
        recent.retain(|batch| batch.producer_epoch == header.producer_epoch);
        recent.push(header);
        recent.drain(..recent.len().saturating_sub(REMEMBERED_BATCHES));
    }
    Ok(partition.append(batch))
}

/// An idempotent producer gets a new id; a transactional id keeps its producer id and gets the next epoch.
pub(super) fn init_producer_id(
    state: &mut State,
    from: &Request,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let new_id = i64::from(state.next_id());
    let (producer_id, producer_epoch) = match request.transactional_id {
        None => (new_id, 0),
        Some(_) if from.node != state.coordinator => {
            return InitProducerIdResponse { error_code: ErrorCode::NOT_COORDINATOR, ..Default::default() };
        }
        Some(id) => {
            *state.transactional_ids.entry(id).and_modify(|(_, epoch)| *epoch += 1).or_insert((new_id, 0))
        }
    };
    InitProducerIdResponse { producer_id, producer_epoch, ..Default::default() }
}
