//! Produce responses that wait for replication or for a sync.
//!
//! A request is appended while it is read. What remains is its encoded response and a list of
//! uncommitted batches (`delayed`), under a lease of `streams`. Only produce requests use that budget, so waiting producers
//! hold back other producers at worst, never replication. The connection reads on, and a second task sends the responses
//! in order (`pipeline`).
//!
//! - The ISR is below `min.insync.replicas`: `NOT_ENOUGH_REPLICAS`; nothing is appended.
//! - The ISR falls below that while the request waits: `NOT_ENOUGH_REPLICAS_AFTER_APPEND`, at once. The batch stays in the
//!   log. A batch without a producer id keeps waiting, as in Kafka.
//! - A sync that the batch awaits fails: `KAFKA_STORAGE_ERROR`. The batch stays in the log.
//! - The request's timeout passes: `REQUEST_TIMED_OUT`. The batch stays in the log.
//! - The broker is not, or no longer, the leader: `NOT_LEADER_OR_FOLLOWER`, from Produce v10 with the leader's address if
//!   it is known (KIP-951).
//! - An idempotent producer repeats a batch: It waits for the original to be replicated.
//! - A batch has a sequence gap: `NOT_LEADER_OR_FOLLOWER`, and later `OUT_OF_ORDER_SEQUENCE_NUMBER`.
//!
//! Two measures keep librdkafka from duplicating records when a leader changes. A former leader delays
//! `NOT_LEADER_OR_FOLLOWER` until it has fetched from the new leader, for at most 500 ms. After a sequence gap, where Kafka
//! returns the final error at once, the broker returns `NOT_LEADER_OR_FOLLOWER` five times, so that the producer can
//! resend in order (`replica::append::retry_order`).
//!
//! A waiting request holds 2.5 KiB of the `streams` budget, and up to 200 bytes for each partition beyond the first few.
//! The connection's later produce requests are appended meanwhile, up to 64, or one at a time while half of the budget is
//! in use. Responses keep their order, and any other request on the connection waits for them. So does a produce request
//! once a batch without a producer id has waited for 20 ms, or is the fifth that waits, if its partition has other replicas.

mod delayed;
mod leader_hints;
mod pipeline;

pub(super) use delayed::{DELAYED_BYTES, DelayedProduce};
pub(super) use pipeline::Pipeline;
