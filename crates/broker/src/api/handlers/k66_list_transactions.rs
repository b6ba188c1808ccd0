//! ListTransactions: the transactional ids of all shards, filtered by state, producer id, age and pattern.

use regex::{Regex, RegexBuilder};
use weir_coordinator::transaction::{TransactionMetadata, TransactionState};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k66_list_transactions::{ListTransactionsRequest, ListTransactionsResponse};
use weir_protocol::wire::{EncodeError, Sink, put_array_len, put_empty_tags, put_i32, put_i64, put_string};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::runtime::now_ms;

const MAX_PATTERN_BYTES: usize = 512;
/// The size limit for the compiled regular expression that filters transactional ids, and for its cache.
const REGEX_BYTES: usize = 128 << 10;
/// The memory for a pattern while it is parsed, compiled in both directions and matched.
const PATTERN_WORK_BYTES: usize = 2 << 20;

/// Compiles a regular expression that must match the whole transactional id, as in Kafka.
fn compile(pattern: &str) -> Option<Regex> {
    let build =
        |text: &str| RegexBuilder::new(text).size_limit(REGEX_BYTES).dfa_size_limit(REGEX_BYTES).build().ok();
    // Compile the pattern alone first, because the added parentheses could make an unbalanced pattern valid.
    build(Some(pattern).filter(|it| it.len() <= MAX_PATTERN_BYTES)?)?;
    build(&format!("^(?:{pattern})$"))
}

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let mut asked = request.decode(ListTransactionsRequest::decode)?;
    let access = request.access();
    let mut pattern = None;
    if let Some(text) = asked.transactional_id_pattern.as_deref().filter(|text| !text.is_empty()) {
        request.lease_more(PATTERN_WORK_BYTES).await?;
        pattern = compile(text);
        if pattern.is_none() {
            let response = ListTransactionsResponse {
                error_code: ErrorCode::INVALID_REGULAR_EXPRESSION,
                ..Default::default()
            };
            return Ok(Some(request.respond(|w| response.encode(w, request.version)).await?));
        }
    }
    asked.producer_id_filters.sort_unstable();
    let is_named = |state: &TransactionState| asked.state_filters.iter().any(|name| name == state.as_str());
    let states: Vec<_> = TransactionState::ALL
        .into_iter()
        .filter(|it| asked.state_filters.is_empty() || is_named(it))
        .collect();
    asked.state_filters.retain(|name| states.iter().all(|state| state.as_str() != name));
    let now_ms = now_ms();
    let is_listed = |id: &str, it: &TransactionMetadata| {
        states.contains(&it.state)
            && (asked.producer_id_filters.is_empty()
                || asked.producer_id_filters.binary_search(&it.producer.id).is_ok())
            && (asked.duration_filter < 0 || now_ms.saturating_sub(it.start_ms) > asked.duration_filter)
            && pattern.as_ref().is_none_or(|pattern| pattern.is_match(id))
            && access.allows(Operation::Describe, Resource::TransactionalId(id))
    };
    let body = |w: &mut dyn Sink| {
        let (mut count, mut code, mut written) = (0, ErrorCode::NONE, Ok(()));
        request.broker.coordinators.transactions.for_each_shard(|shard| match shard.list() {
            Ok(all) => all.filter(|(id, it)| is_listed(id, it)).for_each(|(id, it)| {
                count += 1;
                if written.is_ok() {
                    written = encode(w, id, it);
                }
            }),
            Err(ErrorCode::NOT_COORDINATOR) => {}
            Err(loading) => code = loading,
        });
        put_empty_tags(w);
        written.map(|()| (count, code))
    };
    let front = |w: &mut dyn Sink, (count, code): (usize, ErrorCode)| {
        put_i32(w, 0);
        w.put_error(code.0);
        put_array_len(w, true, Some(asked.state_filters.len()))?;
        asked.state_filters.iter().try_for_each(|name| put_string(w, true, name))?;
        put_array_len(w, true, Some(count))
    };
    Ok(Some(request.respond_with_state(body, front).await?))
}

fn encode(w: &mut dyn Sink, id: &str, metadata: &TransactionMetadata) -> Result<(), EncodeError> {
    put_string(w, true, id)?;
    put_i64(w, metadata.producer.id);
    put_string(w, true, metadata.state.as_str())?;
    put_empty_tags(w);
    Ok(())
}
