//! Determines whose code requested the memory, from the stack trace and the thread of an `OutOfMemoryError`.

use crate::evidence::{OutOfMemory, ThreadRole};
use crate::pattern::pattern;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner<'f> {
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
    pub(crate) fn of(failure: &'f OutOfMemory) -> Self {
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
pub(crate) fn is_tiered_plugin(name: &str) -> bool {
    pattern!(r"tieredstorage|RemoteStorageManager|ChunkCache").is_match(name)
}

/// Whether a stack frame or a thread name of the failure matches the regular expression `names`.
pub(crate) fn involves(failure: &OutOfMemory, names: &regex::Regex) -> bool {
    failure.stack.iter().chain(&failure.threads).any(|name| names.is_match(name))
}

/// Whether the failure is in a broker's own code, which uses the client classes too.
pub(crate) fn is_broker(failure: &OutOfMemory) -> bool {
    failure.role != ThreadRole::Other
        || involves(
            failure,
            pattern!(
                r"^kafka\.(?:server|controller|log|coordinator|raft|cluster)\.|^org\.apache\.kafka\.(?:server|storage|raft|controller)\."
            ),
        )
}

/// Whether the failure is in a Kafka client.
pub(crate) fn is_client(failure: &OutOfMemory) -> bool {
    let client = pattern!(
        r"kafka\.(?:clients|connect|streams|tools|consumer|producer)\.|kafka-(?:admin-client|producer-network|coordinator-heartbeat)-thread|clientId|ConsumerFetcherThread|DistributedHerder|KafkaBasedLog|task-thread-|-StreamThread-"
    );
    !is_broker(failure) && involves(failure, client)
}

pub(crate) fn is_consumer(failure: &OutOfMemory) -> bool {
    is_client(failure)
        && involves(
            failure,
            pattern!(r"\.consumer\.|coordinator-heartbeat|Consumer(?: clientId|Fetcher)|KafkaConsumer"),
        )
}
