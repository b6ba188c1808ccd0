//! Determines whose code requested the memory, from the stack trace and the thread of an `OutOfMemoryError`.

use std::collections::{BTreeMap, BTreeSet};

use super::model::Model;
use super::{Text, exact, text};
use crate::evidence::{OutOfMemory, ThreadRole};
use crate::pattern::pattern;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner<'f> {
    /// The JDK's per-thread cache of temporary I/O buffers.
    ThreadCache,
    /// A tiered-storage plugin requested the memory; the value is its stack frame.
    TieredPlugin(&'f str),
    Netty,
    /// Other code requested the memory; the value is the first stack frame outside the JDK.
    Code(&'f str),
    Unknown,
}

impl<'f> Owner<'f> {
    pub(super) fn of(failure: &'f OutOfMemory) -> Self {
        let mut frames = failure.stack.iter().filter(|frame| {
            !pattern!(r"^(?:javax?\.|jdk\.|sun\.|scala\.|Bits\.|\w*ByteBuffer\.)").is_match(frame)
        });
        match frames.clone().next() {
            _ if failure.is_temporary_buffer() => Self::ThreadCache,
            // Kafka's `NetworkReceive` allocates no direct buffers itself, so this is the JDK's buffer cache in a stack
            // whose JDK frames were cut off.
            Some(caller) if caller.contains("NetworkReceive.read") => Self::ThreadCache,
            Some(caller) if caller.contains(".netty") => Self::Netty,
            Some(caller) => frames
                .find(|frame| is_tiered_plugin(frame))
                .map_or(Self::Code(caller), |frame| Self::TieredPlugin(frame)),
            None => Self::Unknown,
        }
    }
}

/// Whether a class or method belongs to a tiered-storage plugin.
pub(super) fn is_tiered_plugin(name: &str) -> bool {
    pattern!(r"tieredstorage|RemoteStorageManager|ChunkCache").is_match(name)
}

/// Whether a stack frame or a thread name of the failure matches the regular expression `names`.
pub(super) fn involves(failure: &OutOfMemory, names: &regex::Regex) -> bool {
    failure.stack.iter().chain(&failure.threads).any(|name| names.is_match(name))
}

/// Whether the failure is in a broker's own code, which uses the client classes too.
pub(super) fn is_broker(failure: &OutOfMemory) -> bool {
    failure.role != ThreadRole::Other
        || involves(
            failure,
            pattern!(
                r"^kafka\.(?:server|controller|log|coordinator|raft|cluster)\.|^org\.apache\.kafka\.(?:server|storage|raft|controller)\."
            ),
        )
}

/// Whether the failure is in a Kafka client.
pub(super) fn is_client(failure: &OutOfMemory) -> bool {
    let client = pattern!(
        r"kafka\.(?:clients|connect|streams|tools|consumer|producer)\.|kafka-(?:admin-client|producer-network|coordinator-heartbeat)-thread|clientId|ConsumerFetcherThread|DistributedHerder|KafkaBasedLog|task-thread-|-StreamThread-"
    );
    !is_broker(failure) && involves(failure, client)
}

/// Counts the failures of the latest date in a user's report, and returns a remark about the failures of earlier dates.
pub(super) fn tally(model: &Model<'_>, failures: &[(usize, &OutOfMemory)]) -> (u64, Text) {
    let first = failures.iter().filter_map(|failure| model.date(*failure)).min();
    let mut days = BTreeMap::<u32, u64>::new();
    for failure in failures {
        *days.entry(model.date(*failure).or(first).unwrap_or(0)).or_default() += failure.1.repeats.count;
    }
    let date = |day: u32| format!("{}-{:02}-{:02}", day / 10_000, day / 100 % 100, day % 100);
    let (last, count) = days.pop_last().unwrap_or_default();
    let earlier: Vec<_> =
        days.iter().rev().take(3).map(|(day, count)| format!("{}: {count}", date(*day))).collect();
    match (date(last), earlier.join(", ")) {
        (_, earlier) if earlier.is_empty() => (count, Text::verbatim("")),
        (last, earlier) => (count, text!(" on {last} (earlier, {earlier})", "（{last}；此前 {earlier}）")),
    }
}

/// Summarizes failures by thread role, as in "3 allocations failed in network threads".
pub(super) fn failed_in(model: &Model<'_>, failures: &[(usize, &OutOfMemory)]) -> Text {
    let (count, when) = tally(model, failures);
    let places: BTreeSet<Text> = failures
        .iter()
        .filter_map(|(_, failure)| match &failure.role {
            ThreadRole::Other if is_client(failure) => Some(text!("a Kafka client", "Kafka 客户端")),
            ThreadRole::Other => failure.threads.first().map(|name| crate::evidence::excerpt(name).into()),
            role => Some(role.label()),
        })
        .collect();
    let (noun, count) = (if count == 1 { "allocation" } else { "allocations" }, exact(count));
    if places.is_empty() {
        return text!("{count} {noun} failed{when}; thread unknown", "{count} 次分配失败{when}，线程未知"; when);
    }
    let places = Text::join(places.iter().take(6), ", ", "、");
    text!("{count} {noun} failed in {places}{when}", "{count} 次分配失败{when}，来自{places}"; places, when)
}
