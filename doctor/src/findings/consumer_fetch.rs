//! The most that a consumer's fetches can hold: min(brokers × fetch.max.bytes, partitions × max.partition.fetch.bytes).

use super::heap_owner::Blame;
use super::model::Model;
use super::owner::{involves, is_client};
use super::{Draft, Fix, Proof, Severity, Text, decode_size, exact, human, text};
use crate::agent::CONSUMER_LIMIT;
use crate::evidence::{Gauge, MemoryKind, OutOfMemory};
use crate::pattern::pattern;

/// The fetch size to recommend after an out-of-memory failure if the JVM's memory limit is unknown.
const SMALL_FETCH_BYTES: u64 = 4 << 20;
const DEFAULT_FETCH_BYTES: u64 = 50 << 20;
const DEFAULT_PARTITION_BYTES: u64 = 1 << 20;
/// The `-Dweir.memory` to recommend for the consumers of a JVM.
const BOUNDED_BYTES: u64 = 32 << 20;
/// The number of brokers that is assumed when the evidence does not give one.
const ASSUMED_BROKERS: u64 = 3;

pub(super) fn is_consumer(failure: &OutOfMemory) -> bool {
    is_client(failure)
        && involves(
            failure,
            pattern!(r"\.consumer\.|coordinator-heartbeat|Consumer(?: clientId|Fetcher)|KafkaConsumer"),
        )
}

/// A consumer's fetch settings, with defaults where the evidence has none.
pub(super) struct Fetches {
    /// The most bytes of fetched data that one consumer can buffer.
    pub(super) worst: u64,
    pub(super) fetch: u64,
    brokers: u64,
    /// Whether the value of `fetch.max.bytes` comes from the evidence and not from the default.
    pub(super) is_given: bool,
    /// Whether `worst` rests on a default or on the assumed number of brokers.
    pub(super) is_assumed: bool,
    /// Whether one of the consumer's fetch size settings is above its default.
    is_raised: bool,
    formula: Text,
    evidence: Vec<Proof>,
}

impl Fetches {
    pub(super) fn of(model: &Model<'_>) -> Self {
        let Model { facts, details, .. } = *model;
        let is_broker = facts.has_broker();
        let mut evidence = Vec::new();
        let mut setting = |name: &str, default: u64| {
            // A `fetch.max.bytes` that is quoted without context is parsed as the broker's property of that name, so look
            // there too unless the process is a broker.
            let alone = facts.settings().filter(|_| !is_broker).and_then(|found| {
                Some((found.file, found.value.line(name)?, found.value.text(name)?.parse().ok()?))
            });
            match details
                .foreign_settings
                .get(name)
                .map(|found| (found.file, found.line, found.value))
                .or(alone)
            {
                Some((file, line, value)) => {
                    evidence.push(facts.proof(file, line, format!("{name}={value}")));
                    (value, true, format!("{name}={value}").into())
                }
                None => (
                    default,
                    false,
                    text!("{name}={default} (default assumed)", "{name}={default}（假定为默认值）"),
                ),
            }
        };
        let (fetch, is_given, fetch_text) = setting("fetch.max.bytes", DEFAULT_FETCH_BYTES);
        let (partition, is_partition_given, partition_text) =
            setting("max.partition.fetch.bytes", DEFAULT_PARTITION_BYTES);
        let count = |gauge| details.gauges.get(&gauge).map(|found| found.value).filter(|count| *count > 0);
        let (brokers, brokers_text) = match count(Gauge::Brokers) {
            Some(brokers) => (brokers, text!("{brokers} brokers", "{brokers} 个 Broker")),
            None => (
                ASSUMED_BROKERS,
                text!("{ASSUMED_BROKERS} brokers (assumed)", "{ASSUMED_BROKERS} 个 Broker（假定）"),
            ),
        };
        let partitions = count(Gauge::AssignedPartitions);
        let partitions_text = partitions
            .map_or(text!("partitions (count unknown)", "分区数（未知）"), |count| {
                text!("{count} partitions", "{count} 个分区")
            });
        let worst = brokers
            .saturating_mul(fetch)
            .min(partitions.map_or(u64::MAX, |count| count.saturating_mul(partition)));
        let formula = text!(
            "the smaller of {brokers_text} × {fetch_text} and {partitions_text} × {partition_text}",
            "{brokers_text} × {fetch_text} 与 {partitions_text} × {partition_text} 中的较小者";
            brokers_text, fetch_text, partitions_text, partition_text
        );
        let is_assumed = match worst == brokers.saturating_mul(fetch) {
            true => !is_given || count(Gauge::Brokers).is_none(),
            false => !is_partition_given,
        };
        let (worst, formula, is_assumed) = match model.present(CONSUMER_LIMIT).filter(|limit| *limit < worst)
        {
            Some(limit) => (limit, format!("-D{CONSUMER_LIMIT}").into(), false),
            None => (worst, formula, is_assumed),
        };
        let is_raised = fetch > DEFAULT_FETCH_BYTES || partition > DEFAULT_PARTITION_BYTES;
        Self { worst, fetch, brokers, is_given, is_assumed, is_raised, formula, evidence }
    }

    /// Whether a consumer's fetches alone can explain a full heap. If the settings are only assumed, they must do so beyond
    /// doubt.
    pub(super) fn fill_the_heap(&self, model: &Model<'_>) -> bool {
        let is_raised = self.is_raised;
        model.sizes.heap.map_or(is_raised, |heap| self.worst >= if is_raised { heap / 2 } else { heap })
    }

    /// Whether the evidence points at the consumer's fetches as the cause: raised fetch settings can fill the heap, or one
    /// fetch nearly fills it.
    pub(super) fn are_candidate(&self, model: &Model<'_>) -> bool {
        let is_tiny = model.sizes.heap.is_some_and(|heap| self.fetch.min(self.worst) >= heap / 4 * 3);
        is_tiny || (self.is_raised && self.fill_the_heap(model))
    }

    /// A `fetch.max.bytes` that fits the heap and the direct memory limit, unless it would not shrink the `failed` response.
    pub(super) fn lower(&self, model: &Model<'_>, failed: Option<u64>) -> Option<Fix> {
        // Limit a consumer's fetches to an eighth of the heap, to leave space for decompression and for the prefetched
        // response.
        let has_brokers = model.details.gauges.contains_key(&Gauge::Brokers);
        let in_heap =
            model.sizes.heap.map(|heap| heap / 8 / self.brokers / model.instances("KafkaConsumer").max(1));
        let threads = model.transfers().map_or(2, |transfers| transfers.threads);
        let in_direct = model.sizes.direct.map(|limit| limit / 2 / threads);
        let fitting = in_heap.into_iter().chain(in_direct).min().unwrap_or(SMALL_FETCH_BYTES);
        let most = if self.is_given { self.fetch / 4 } else { 2 * SMALL_FETCH_BYTES };
        let smaller = fitting.min(most).clamp(DEFAULT_PARTITION_BYTES, DEFAULT_FETCH_BYTES);
        if smaller >= self.fetch
            || self.is_one_batch(failed)
            || in_direct.is_some_and(|room| room < smaller / 2)
        {
            return None;
        }
        let action = text!(
            "set fetch.max.bytes={smaller} in the consumer",
            "在消费者中设置 fetch.max.bytes={smaller}"
        );
        // Without the number of brokers, the fix states for how many its value is right.
        let action = match model.sizes.heap.filter(|_| !has_brokers).map(|heap| heap / 8 / smaller) {
            Some(brokers @ 2..) => {
                text!("{action}, which suits up to {brokers} brokers", "{action}，适用于至多 {brokers} 个 Broker"; action)
            }
            _ => action,
        };
        let is_known = failed.is_none() && has_brokers && !self.is_assumed;
        let frees = self.worst.checked_sub(self.brokers.saturating_mul(smaller)).filter(|_| is_known);
        Some(Fix::new(action, true).sets("fetch.max.bytes", smaller).frees(frees).caution(text!(
            "max.poll.records does not limit what is fetched, and a larger batch is still returned whole",
            "max.poll.records 不限制拉取的数据量，更大的批次仍会整批返回"
        )))
    }

    /// Recommends a hard or a soft limit, unless that saves little memory or the response that failed would not fit in it.
    pub(super) fn bound(&self, failed: Option<u64>) -> Option<Fix> {
        let fits = !self.is_one_batch(failed) || failed < Some(BOUNDED_BYTES / 2);
        (fits && self.worst > 2 * BOUNDED_BYTES).then(|| {
            let action = text!(
                "start the application with -javaagent:weir-consumer.jar -Dweir.memory={BOUNDED_BYTES}, which limits all its consumers together",
                "用 -javaagent:weir-consumer.jar -Dweir.memory={BOUNDED_BYTES} 启动应用，以限制其所有消费者的内存总量"
            );
            Fix::new(action, true).sets(CONSUMER_LIMIT, BOUNDED_BYTES).caution(text!(
                "that hard limit needs Linux and kafka-clients 3.4 to 4.4, is mostly outside the heap, and must hold every record; \
                 elsewhere, or with weir-agent.jar instead, the property is a soft limit for Kafka's own consumer",
                "该硬限制需要 Linux 和 kafka-clients 3.4 至 4.4，主要位于堆外，且每条记录都必须放得下；在其他环境中或改用 weir-agent.jar 时，该属性是 Kafka 自带消费者的软限制"
            ))
        })
    }

    /// Whether the failed response is over twice `fetch.max.bytes`. It is then a single batch, which the broker returns
    /// whole.
    fn is_one_batch(&self, failed: Option<u64>) -> bool {
        self.is_given && failed.is_some_and(|size| size / 2 > self.fetch)
    }
}

/// Reports how much memory a consumer's fetches can hold. `blame` is what a heap failure was attributed to. The finding is a
/// warning only if the fetches can fill the heap, and is never stated as the cause.
pub(super) fn find(model: &Model<'_>, blame: Option<Blame>) -> Option<Draft> {
    let Model { facts, details, .. } = *model;
    let is_broker = facts.has_broker();
    let failures = facts.failures(MemoryKind::Heap).chain(facts.failures(MemoryKind::Direct));
    let failures: Vec<_> = failures
        .filter(|(_, failure)| {
            is_consumer(failure) || (details.has_consumer && !is_broker && failure.stack.is_empty())
        })
        .collect();
    let failed = !failures.is_empty();
    if !failed && (is_broker || !details.has_consumer) {
        return None;
    }
    let fetches = Fetches::of(model);
    let requested = failures.iter().filter_map(|(_, failure)| failure.requested).max();
    let is_excluded =
        matches!(blame, Some(Blame::Other | Blame::Measured)) || requested.and_then(decode_size).is_some();
    // If another cause is blamed for the failure, report the consumer's fetch settings only if they are above their
    // defaults.
    let is_large = !is_excluded
        && model.sizes.heap.is_some()
        && fetches.fill_the_heap(model)
        && (fetches.is_raised || blame.is_none());
    let is_guess = blame.is_some() && !fetches.are_candidate(model);
    let remedies = [fetches.lower(model, requested), fetches.bound(requested)];
    let remedies = remedies.into_iter().flatten().filter(|_| !is_excluded && !is_guess).collect();
    let Fetches { worst, formula, evidence, is_assumed, .. } = fetches;
    let (worst, formula) = match requested.filter(|size| *size > worst && decode_size(*size).is_none()) {
        Some(size) => (
            size,
            text!("the response that failed, which is more than {formula}", "即失败的那个响应，超过了 {formula}"; formula),
        ),
        None => (worst, formula),
    };
    let mut evidence: Vec<_> =
        failures.iter().map(|(file, failure)| facts.failure_proof(*file, failure)).chain(evidence).collect();
    let (size, bytes) = (human(worst), exact(worst));
    let file = evidence.last()?.file.clone();
    let mut title = text!(
        "Each consumer can buffer {size} ({bytes} bytes): {formula}",
        "每个消费者最多缓冲 {size}（{bytes} 字节）：{formula}"; formula
    );
    // The title of a warning can become the headline.
    if is_large && is_assumed {
        evidence.push(Proof { file, line: 0, says: title });
        title = text!(
            "Each consumer can buffer fetch.max.bytes from every broker, which may fill the heap",
            "每个消费者可为每个 Broker 缓冲 fetch.max.bytes，可能占满堆"
        );
    }
    Some(Draft {
        id: "consumer-fetch-memory",
        severity: if is_large { Severity::Warning } else { Severity::Note },
        title,
        cause: text!(
            "A consumer fetches from all brokers in parallel. Decompression, an oversized first batch and other consumers \
             in the same JVM add to this; a broker's own fetch.max.bytes can lower it.",
            "消费者同时向所有 Broker 拉取。解压、超大的首个批次以及同一 JVM 中的其他消费者还要另算；Broker 自身的 fetch.max.bytes 可能使其更小。"
        ),
        evidence,
        remedies,
    })
}
