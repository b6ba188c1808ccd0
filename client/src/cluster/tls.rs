//! The client's use of TLS: its configuration, the handshake, and which failures are final.

use std::io;

use weir_net::Receiver;
use weir_net::tls::{ClientTls, TlsError};

use super::address::Address;
use super::connection::failed;
use crate::{ClientConfig, Error, Result, SecurityProtocol};

/// Reads the stores, if `security.protocol` asks for TLS.
pub(super) fn load(config: &ClientConfig) -> Result<Option<ClientTls>> {
    match (config.security_protocol, config.tls.first()) {
        (SecurityProtocol::Plaintext, Some(property)) => Err(Error::config(
            property,
            "it configures TLS, but security.protocol is PLAINTEXT; set that to SSL or SASL_SSL",
        )),
        (protocol, _) if !protocol.uses_tls() => Ok(None),
        _ => ClientTls::load(&config.tls)
            .map(Some)
            .map_err(|error| Error::config(error.property, error.reason)),
    }
}

pub(super) async fn handshake(tls: &ClientTls, address: &Address, receiver: &Receiver) -> Result<()> {
    let host = address.rsplit_once(':').map_or(&**address, |(host, _)| host).trim_matches(['[', ']']);
    tls.connect(host, receiver).await.map_err(|error| match error {
        // A broker that is shutting down or full does the same, so this is retried.
        TlsError::Silent => {
            let hint = "it was closed during the TLS handshake; the listener may not use TLS";
            failed(address, io::Error::new(io::ErrorKind::UnexpectedEof, hint))
        }
        error => final_if_rejected(failed(address, error.into())),
    })
}

/// For an error before the first response: another attempt would be rejected too.
pub(super) fn final_if_rejected(error: Error) -> Error {
    let Error::Connection { address, cause } = &error else { return error };
    match cause.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(cause @ (TlsError::Rejected(_) | TlsError::NotTls(_))) => {
            Error::Tls { address: address.clone(), reason: cause.to_string() }
        }
        _ => error,
    }
}
