//! One connection to a broker, with one request in flight and no retries.

use std::net::SocketAddr;
use std::time::Duration;

use weir_protocol::messages::k19_create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_rpc::{Connection, Options, Request, Sent};

use super::LoadError;

/// The memory limit for a response, both as received and as decoded.
const RESPONSE_MEMORY_BYTES: usize = 20 << 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// An open connection to a broker, used to generate load.
pub(crate) struct Client {
    pub(super) connection: Connection,
}

async fn within<T>(api: ApiKey, step: impl Future<Output = weir_rpc::Result<T>>) -> Result<T, LoadError> {
    let late = |_| LoadError::TimedOut { api, seconds: RESPONSE_TIMEOUT.as_secs() };
    Ok(tokio::time::timeout(RESPONSE_TIMEOUT, step).await.map_err(late)??)
}

impl Client {
    /// Connects to a broker with the given client id.
    pub(crate) async fn connect(address: SocketAddr, client_id: &str) -> Result<Self, LoadError> {
        Self::connect_for_batches(address, client_id, 0).await
    }

    /// Like [`Client::connect`], with memory for responses that hold a batch of `batch_bytes`.
    pub(crate) async fn connect_for_batches(
        address: SocketAddr,
        client_id: &str,
        batch_bytes: usize,
    ) -> Result<Self, LoadError> {
        let options = Options::new(client_id, RESPONSE_MEMORY_BYTES + 2 * batch_bytes);
        let connection =
            within(ApiKey::ApiVersions, Connection::open(&address.to_string().into(), &options)).await?;
        Ok(Self { connection })
    }

    /// Sends a request and reads its response.
    pub(super) async fn call<R: Request>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response, LoadError> {
        let sent = self.connection.writer.send(request, version).await?;
        self.receive::<R>(sent).await
    }

    pub(super) async fn receive<R: Request>(&mut self, sent: Sent) -> Result<R::Response, LoadError> {
        within(R::KEY, self.connection.reader.receive::<R>(sent)).await
    }

    /// Creates a topic with the broker's default replication factor.
    pub(crate) async fn create_topic(
        &mut self,
        name: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> Result<(), LoadError> {
        const VERSION: i16 = 5;
        let request = CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: name.to_string(),
                num_partitions: partitions,
                replication_factor: -1,
                configs: configs
                    .iter()
                    .map(|(name, value)| CreatableTopicConfig {
                        name: (*name).to_string(),
                        value: Some((*value).to_string()),
                        ..CreatableTopicConfig::default()
                    })
                    .collect(),
                ..CreatableTopic::default()
            }],
            timeout_ms: 30_000,
            ..CreateTopicsRequest::default()
        };
        let response = self.call(&request, VERSION).await?;
        match response.topics.into_iter().find(|topic| topic.error_code != ErrorCode::NONE) {
            None => Ok(()),
            Some(refused) => Err(LoadError::Refused {
                api: ApiKey::CreateTopics,
                what: refused.name,
                code: refused.error_code,
                message: refused.error_message,
            }),
        }
    }
}
