//! The sending half of a connection: versions, request headers and correlation ids.

use std::collections::HashMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use tokio::time::Instant;
use weir_net::{ConnectionState, Receiver, Transport};
use weir_protocol::messages::{ApiKey, RequestHeader};
use weir_protocol::wire::EncodeError;

use crate::{Address, Error, Observer, Request, Result};

/// A request that was sent. Responses arrive in the order of their requests.
#[derive(Debug, Clone, Copy)]
pub struct Sent {
    pub(crate) key: ApiKey,
    pub(crate) version: i16,
    pub(crate) correlation_id: i32,
    pub(crate) at: Instant,
}

/// The half of a connection that sends requests.
#[derive(Debug)]
pub struct RequestWriter {
    pub(crate) address: Address,
    transport: Arc<Transport>,
    state: Arc<ConnectionState>,
    client_id: String,
    correlation_id: i32,
    pub(crate) versions: HashMap<i16, RangeInclusive<i16>>,
    pub(crate) renew_at: Option<Instant>,
    used_at: Instant,
    observer: Option<Arc<dyn Observer>>,
}

impl RequestWriter {
    pub(crate) fn new(
        address: &Address,
        client_id: &str,
        receiver: &Receiver,
        observer: Option<Arc<dyn Observer>>,
    ) -> Self {
        Self {
            address: address.clone(),
            transport: receiver.transport.clone(),
            state: receiver.state.clone(),
            client_id: client_id.to_owned(),
            correlation_id: 0,
            versions: HashMap::new(),
            renew_at: None,
            used_at: Instant::now(),
            observer,
        }
    }

    /// The byte stream of the connection.
    pub fn transport(&self) -> &Arc<Transport> {
        &self.transport
    }

    /// When the last request began.
    pub fn used_at(&self) -> Instant {
        self.used_at
    }

    /// When the SASL session must be renewed before another request.
    pub fn renew_at(&self) -> Option<Instant> {
        self.renew_at
    }

    /// Whether a login must precede the next request.
    pub fn is_renewal_due(&self) -> bool {
        self.renew_at.is_some_and(|at| at <= Instant::now())
    }

    /// Returns the versions of an API that the peer supports, or `None` if it does not support the API.
    pub fn versions(&self, key: ApiKey) -> Option<RangeInclusive<i16>> {
        self.versions.get(&key.code()).cloned()
    }

    /// Returns the highest version of the API `key` that is within the range `ours` and that the peer supports.
    pub fn common_version(&self, key: ApiKey, ours: RangeInclusive<i16>) -> Result<i16> {
        let (address, name) = (&self.address, key.name());
        let Some(theirs) = self.versions(key) else {
            return Err(Error::Unsupported(format!("the broker at {address} does not support {name}")));
        };
        let version = *theirs.end().min(ours.end());
        if version < *theirs.start().max(ours.start()) {
            return Err(Error::Unsupported(format!(
                "the broker at {address} supports {name} v{}-v{}, but this client needs v{}-v{}",
                theirs.start(),
                theirs.end(),
                ours.start(),
                ours.end()
            )));
        }
        Ok(version)
    }

    /// Returns the highest version of the API `R` that both weir's client and the peer support.
    pub fn version<R: Request>(&self) -> Result<i16> {
        const { assert!(*R::CLIENT_VERSIONS.end() >= 0, "the API list has no client versions of this API") };
        self.common_version(R::KEY, R::CLIENT_VERSIONS)
    }

    /// Encodes and sends a request.
    pub async fn send<R: Request>(&mut self, request: &R, version: i16) -> Result<Sent> {
        self.send_from(&mut Vec::new(), request, version).await
    }

    /// Like [`RequestWriter::send`], but encodes the request into `frame`. That buffer must be empty, and the caller must
    /// have leased memory for its capacity.
    pub async fn send_from<R: Request>(
        &mut self,
        frame: &mut Vec<u8>,
        request: &R,
        version: i16,
    ) -> Result<Sent> {
        let sent = self.begin(R::KEY, version, frame)?;
        request.write(frame, version).map_err(|error| unencodable(R::KEY, &error))?;
        let size = i32::try_from(frame.len() - 4)
            .map_err(|_| Error::Encode(format!("the {} request exceeds 2 GiB", R::KEY.name())))?;
        frame[..4].copy_from_slice(&size.to_be_bytes());
        self.write(frame).await?;
        if let Some(observer) = &self.observer {
            observer.sent(&self.address, R::KEY, frame.len());
        }
        Ok(sent)
    }

    /// Appends four bytes for the frame's size, which the caller fills in, and a request header.
    pub fn begin(&mut self, key: ApiKey, version: i16, frame: &mut Vec<u8>) -> Result<Sent> {
        self.used_at = Instant::now();
        self.correlation_id = self.correlation_id.checked_add(1).unwrap_or(0);
        let header = RequestHeader {
            request_api_key: key.code(),
            request_api_version: version,
            correlation_id: self.correlation_id,
            client_id: Some(self.client_id.clone()),
            ..Default::default()
        };
        frame.extend([0; 4]);
        header
            .encode(frame, key.request_header_version(version))
            .map_err(|error| unencodable(key, &error))?;
        Ok(Sent { key, version, correlation_id: self.correlation_id, at: self.used_at })
    }

    /// Writes part of a frame.
    pub async fn write(&self, bytes: &[u8]) -> Result<()> {
        self.transport
            .send_bytes(&self.state, bytes, false)
            .await
            .map_err(|cause| Error::connection(&self.address, cause))
    }

    /// Writes a frame that is split across several buffers.
    pub async fn write_vectored(&self, parts: &mut [io::IoSlice<'_>]) -> Result<()> {
        self.transport.send_vectored(parts).await.map_err(|cause| Error::connection(&self.address, cause))
    }
}

fn unencodable(key: ApiKey, error: &EncodeError) -> Error {
    Error::Encode(format!("cannot encode the {} request: {error}", key.name()))
}
