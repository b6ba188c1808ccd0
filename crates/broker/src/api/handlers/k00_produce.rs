//! Produce, streamed: the unit of admission is a batch, not a request.
//!
//! `request` parses the request as it arrives. `admission` checks each batch before its body is read, and
//! `replica::append` reads and appends that body. `response` encodes each result before the next batch is
//! read. A batch that cannot be appended is skipped, and only its partition gets the error.

mod admission;
mod batches;
mod request;
mod response;

use weir_net::Frame;

use self::batches::Batches;
use self::request::RequestReader;
use self::response::ResponseWriter;
use crate::api::acks::DelayedProduce;
use crate::api::context::RequestContext;
use crate::api::error::ConnectionError;
use crate::api::response::Response;
use crate::broker::Broker;

/// Reads one Produce request, after its correlation id, and appends its batches. Returns `None` if the client
/// wants no response (acks=0). `delayed` collects the batches that the response must wait for.
pub(in crate::api) async fn stream(
    broker: &Broker,
    context: &RequestContext,
    frame: Frame<'_>,
    delayed: &mut DelayedProduce,
) -> Result<Option<Response>, ConnectionError> {
    let mut request = RequestReader::new(frame, context.version);
    let params = request.params(broker).await?;
    let mut batches = Batches::new(broker, context, &params);
    let mut response = ResponseWriter::new(&broker.memory.budgets.replies, context, &params, delayed)?;

    for _ in 0..params.topic_count {
        let key = request.topic_key().await?;
        response.begin_topic(&key).await?;
        let topic = batches.authorize_topic(key);
        let partition_count = request.partition_count().await?;
        response.put_partition_count(partition_count)?;

        for _ in 0..partition_count {
            response.prepare_for_batch().await?;
            let partition = request.begin_partition().await?;
            let result = batches.append(&topic, &partition, request.records()).await?;
            request.skip_tagged_fields().await?;
            response.put_partition(partition.index, result).await?;
            context.connection.progressed_if_holding();
        }
        request.skip_tagged_fields().await?;
        response.end_topic();
    }
    request.finish().await?;
    response.finish()
}
