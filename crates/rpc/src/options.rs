//! The options with which connections are opened, including the memory that they use.

use std::sync::Arc;

use weir_budget::{Budget, ChunkPool};
use weir_net::tls::ClientTls;
use weir_net::{SocketBuffers, WINDOW_BYTES};

use crate::Observer;

/// The number of read buffers that connections share. A connection that gets none reads through a 1 KiB buffer of its own.
const WINDOWS: usize = 8;

/// The settings of a connection. Connections that are opened with the same options share their read buffers and other
/// memory.
#[derive(Debug)]
pub struct Options {
    /// The TLS configuration; `None` for plaintext.
    pub tls: Option<ClientTls>,
    /// Whether TCP keepalive probes are sent. Default: true.
    pub keepalive: bool,
    /// The kernel's receive buffer; by default the kernel sizes it.
    pub receive_buffer_bytes: Option<usize>,
    /// The size in bytes of the socket's kernel send buffer. By default, the kernel chooses it.
    pub send_buffer_bytes: Option<usize>,
    /// A memory limit that this connection's kernel socket buffers share with those of other sockets.
    pub sockets: Option<Arc<SocketBuffers>>,
    /// The observer that is notified of the connections' traffic, for metrics.
    pub observer: Option<Arc<dyn Observer>>,
    pub(crate) client_id: String,
    pub(crate) windows: Budget,
    pub(crate) chunks: ChunkPool,
    pub(crate) responses: Budget,
}

impl Options {
    /// Creates options with their own memory budgets. Responses are received and decoded within
    /// `response_memory_bytes`.
    pub fn new(client_id: &str, response_memory_bytes: usize) -> Self {
        let windows = Budget::root("windows", (WINDOWS * WINDOW_BYTES) as u64);
        let responses = Budget::root("control", response_memory_bytes as u64);
        Self::with_budgets(client_id, windows, ChunkPool::of(WINDOW_BYTES), responses)
    }

    /// Creates options with the caller's memory budgets. Read buffers come from `chunks`, and are charged to the budget
    /// `windows`. The limit of the budget `responses` applies to every response except a streamed Fetch response.
    pub fn with_budgets(client_id: &str, windows: Budget, chunks: ChunkPool, responses: Budget) -> Self {
        Self {
            tls: None,
            keepalive: true,
            receive_buffer_bytes: None,
            send_buffer_bytes: None,
            sockets: None,
            observer: None,
            client_id: client_id.to_owned(),
            windows,
            chunks,
            responses,
        }
    }
}
