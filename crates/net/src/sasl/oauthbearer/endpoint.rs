//! Reads a document of bounded size from a `file:`, `http:` or `https:` URL. Redirects are not followed.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Limited};
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;

use crate::file::{FileError, read_file};
use crate::sasl::error::ConfigError;
use crate::sasl::jaas::Module;
use crate::tls::{ClientTls, TlsSettings};

const MAX_DOCUMENT_BYTES: usize = 256 << 10;
const HTTP_BUFFER_BYTES: usize = 32 << 10;
/// The most bytes that fetching and parsing a JWKS key set may allocate. It covers two copies of the document, its parsed
/// form, HTTP, TLS and the system's certificates.
pub const FETCH_BYTES: usize = 2 * MAX_DOCUMENT_BYTES + super::jwks::PARSE_BYTES + (512 << 10);

/// The URL from which OAuth signing keys or tokens are read.
#[derive(Clone)]
pub struct Endpoint {
    place: Place,
    timeout: Duration,
}

#[derive(Clone)]
enum Place {
    File(PathBuf),
    /// Without TLS settings, the system's certificates are trusted.
    Http(Uri, Option<Tls>),
}

#[derive(Clone)]
enum Tls {
    Loaded(Arc<rustls::ClientConfig>),
    /// TLS settings that are loaded again for each request, because they include CRLs, which expire and are replaced.
    PerRequest(Arc<TlsSettings>),
}

/// Why an endpoint gave no document. `url` has no query, because a query may hold a secret.
#[derive(Debug, thiserror::Error)]
pub(in crate::sasl) enum FetchError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{url}: HTTP status {status}")]
    Status { url: String, status: StatusCode },
    #[error("{url}: {cause}")]
    Connection { url: String, cause: String },
    #[error("{url}: no response within {} ms", .timeout.as_millis())]
    TimedOut { url: String, timeout: Duration },
}

impl FetchError {
    /// Whether repeating the request may succeed.
    pub(super) fn is_retriable(&self) -> bool {
        match self {
            Self::File(_) => false,
            Self::Status { status, .. } => {
                status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS
            }
            Self::Connection { .. } | Self::TimedOut { .. } => true,
        }
    }
}

impl Endpoint {
    /// Checks the revocation settings of a broker's endpoint that was created with `module`. See
    /// [`TlsSettings::check_jvm_revocation`].
    pub fn check_jvm_revocation(&self, module: Option<&Module>) -> Result<(), ConfigError> {
        if !matches!(&self.place, Place::Http(uri, _) if uri.scheme_str() == Some("https")) {
            return Ok(());
        }
        let settings = module.map(settings_of).transpose()?.unwrap_or_default();
        settings.check_jvm_revocation().map_err(ConfigError::Revocation)
    }

    /// Parses a URL. As in Kafka, the `ssl.*` options of `module` apply to `https:`. `timeout` covers a whole request.
    pub fn new(url: &str, module: Option<&Module>, timeout: Duration) -> Result<Self, ConfigError> {
        if let Some(path) = url.strip_prefix("file:") {
            let path = path.strip_prefix("//").unwrap_or(path);
            return Ok(Self { place: Place::File(path.into()), timeout });
        }
        let is_valid = |uri: &Uri| {
            matches!(uri.scheme_str(), Some("http" | "https"))
                && uri.authority().is_some_and(|it| !it.as_str().contains('@'))
        };
        let uri = url.parse().ok().filter(is_valid).ok_or(ConfigError::InvalidUrl)?;
        let tls = module.filter(|_| uri.scheme_str() == Some("https")).map(tls_of).transpose()?.flatten();
        Ok(Self { place: Place::Http(uri, tls), timeout })
    }

    /// Whether the URL is a `file:` URL.
    pub fn is_file(&self) -> bool {
        matches!(self.place, Place::File(_))
    }

    /// Reads the document at the endpoint's URL, such as a key set or a token.
    pub async fn get(&self) -> Result<Vec<u8>, String> {
        self.request(None).await.map_err(|error| error.to_string())
    }

    /// Reads the document at the endpoint's URL, or posts a form to that URL with an `Authorization` header.
    pub(super) async fn request(&self, post: Option<(&str, &str)>) -> Result<Vec<u8>, FetchError> {
        let (uri, tls) = match &self.place {
            Place::File(path) => {
                return Ok(read_file(path, MAX_DOCUMENT_BYTES)?);
            }
            Place::Http(uri, tls) => (uri, tls.as_ref()),
        };
        let url = || format!("{self:?}");
        match tokio::time::timeout(self.timeout, exchange(uri, tls, post, self.timeout)).await {
            Ok(Ok((status, body))) if status.is_success() => Ok(body),
            Ok(Ok((status, _))) => Err(FetchError::Status { url: url(), status }),
            Ok(Err(error)) => {
                let causes =
                    std::iter::successors(Some(&*error as &dyn std::error::Error), |error| error.source());
                let cause = causes.last().map(ToString::to_string).unwrap_or_default();
                Err(FetchError::Connection { url: url(), cause })
            }
            Err(_) => Err(FetchError::TimedOut { url: url(), timeout: self.timeout }),
        }
    }
}

/// Formats the endpoint's URL without its query, which may hold a secret.
impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.place {
            Place::File(path) => write!(f, "{path:?}"),
            Place::Http(uri, _) => f.write_str(uri.to_string().split('?').next().unwrap_or_default()),
        }
    }
}

/// Reads the TLS settings from the `ssl.*` options of a JAAS module.
fn settings_of(module: &Module) -> Result<TlsSettings, ConfigError> {
    let mut settings = TlsSettings::default();
    for (name, value) in module.prefixed("ssl.") {
        let name = format!("ssl.{name}");
        if !settings.set(&name, &name, value) {
            return Err(ConfigError::UnsupportedOption(name));
        }
    }
    Ok(settings)
}

/// The TLS configuration from the `ssl.*` options of a JAAS module, or `None` if it has no such options.
fn tls_of(module: &Module) -> Result<Option<Tls>, ConfigError> {
    let settings = settings_of(module)?;
    let tls = settings.first().map(|_| ClientTls::load(&settings)).transpose();
    let has_crls = module.option(TlsSettings::CRL_LOCATION).is_some();
    let tls = tls.map_err(ConfigError::Tls)?;
    Ok(tls.map(|tls| if has_crls { Tls::PerRequest(Arc::new(settings)) } else { Tls::Loaded(tls.config) }))
}

async fn exchange(
    uri: &Uri,
    tls: Option<&Tls>,
    post: Option<(&str, &str)>,
    timeout: Duration,
) -> Result<(StatusCode, Vec<u8>), Box<dyn std::error::Error + Send + Sync>> {
    let tls = match tls {
        Some(Tls::Loaded(config)) => (**config).clone(),
        Some(Tls::PerRequest(settings)) => (*ClientTls::load(settings)?.config).clone(),
        None if uri.scheme_str() == Some("https") => {
            (*ClientTls::load(&TlsSettings::default())?.config).clone()
        }
        // The HTTP connector needs a TLS configuration even for a plain `http:` URL.
        None => {
            #[expect(deprecated, reason = "ring is the project's one source of cryptography")]
            let provider = rustls::crypto::ring::default_provider();
            rustls::ClientConfig::builder_with_provider(Arc::new(provider))
                .with_safe_default_protocol_versions()?
                .with_root_certificates(rustls::RootCertStore::empty())
                .with_no_client_auth()
        }
    };
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    // The connector divides this time among the host's addresses, so that a dead one does not block the others.
    tcp.set_connect_timeout(Some(timeout));
    let connector =
        HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1().wrap_connector(tcp);
    let client: Client<_, String> = Client::builder(TokioExecutor::new())
        .pool_max_idle_per_host(0)
        .http1_max_buf_size(HTTP_BUFFER_BYTES)
        .build(connector);
    let request = Request::builder().uri(uri).header(header::ACCEPT, "application/json");
    let request = match post {
        None => request.body(String::new())?,
        Some((authorization, form)) => request
            .method("POST")
            .header(header::AUTHORIZATION, authorization)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(form.to_owned())?,
    };
    let (head, body) = client.request(request).await?.into_parts();
    let (mut body, mut bytes) = (Limited::new(body, MAX_DOCUMENT_BYTES), Vec::new());
    while let Some(frame) = body.frame().await {
        match frame {
            Ok(frame) => bytes.extend(frame.data_ref().into_iter().flatten()),
            Err(error) if error.is::<http_body_util::LengthLimitError>() => {
                return Err(format!("the response is larger than {MAX_DOCUMENT_BYTES} bytes").into());
            }
            Err(error) => return Err(error),
        }
    }
    Ok((head.status, bytes))
}
