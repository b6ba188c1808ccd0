//! The HTTP client under `object_store`: small buffers, no proxy, no redirects, and uploads streamed from files.

use std::error::Error;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HeaderValue, USER_AGENT};
use http::{Method, StatusCode};
use http_body_util::{BodyExt, Either, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientOptions, PutPayload};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};

use crate::store::attempt::Attempt;
use crate::store::backend::Source;
use crate::store::config::StoreConfig;
use crate::store::error::Failure;

/// The size of a connection's read buffer, and the limit on its queued writes.
const BUFFER_BYTES: usize = 64 * 1024;
/// The size limits for HTTP response bodies that `object_store` reads into memory whole: a page of an object listing, and
/// any other document.
const MAX_LISTING_BYTES: usize = 192 * 1024;
const MAX_DOCUMENT_BYTES: usize = 32 * 1024;
/// The idle timeout of a connection, below the 20 s after which S3 closes an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a store has to refuse the headers of an upload whose connection it has closed.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Filler bytes for the placeholder body that `object_store` signs in place of an upload's real body. They are never read;
/// only their length matters.
static ZEROS: [u8; 1 << 20] = [0; 1 << 20];

/// An HTTP client with one connection pool, used for both the remote store and its token service.
#[derive(Clone, Debug)]
pub(super) struct Http(Client<HttpsConnector<connect::HttpConnector>, Either<HttpRequestBody, UploadBody>>);

impl Http {
    pub(super) fn new(config: &StoreConfig, needs_tls: bool) -> Result<Http, String> {
        let mut roots = RootCertStore::empty();
        if let Some(path) = config.get("ssl.ca.location") {
            let refuse = |why: &dyn fmt::Display| format!("rsm.config.ssl.ca.location={path}: {why}");
            for certificate in CertificateDer::pem_file_iter(path).map_err(|error| refuse(&error))? {
                roots.add(certificate.map_err(|error| refuse(&error))?).map_err(|error| refuse(&error))?;
            }
        } else {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        if needs_tls && roots.is_empty() {
            return Err(
                "no CA certificate was found: set rsm.config.ssl.ca.location to a PEM file of them".into()
            );
        }
        #[allow(
            deprecated,
            reason = "ring is the workspace's provider, although it has no post-quantum key exchange"
        )]
        let tls = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_http1()
            .wrap_connector(tcp);
        let mut builder = Client::builder(TokioExecutor::new());
        builder.http1_max_buf_size(BUFFER_BYTES).pool_max_idle_per_host(config.limits().downloads);
        Ok(Http(builder.pool_idle_timeout(IDLE_TIMEOUT).pool_timer(TokioTimer::new()).build(connector)))
    }
}

impl Http {
    /// Sends an upload. A store may refuse it and close the connection before it has read the body, and hyper then reports only
    /// the failed write. The headers are therefore sent again without the body, to get that refusal.
    async fn put(
        &self,
        head: http::request::Parts,
        upload: Arc<Upload>,
    ) -> Result<http::Response<Incoming>, HttpError> {
        let send = |withheld_for: Option<Duration>| {
            let withheld = withheld_for.map(|time| Box::pin(tokio::time::sleep(time)));
            let body = UploadBody { upload: Arc::clone(&upload), sent_bytes: 0, withheld };
            self.0.request(http::Request::from_parts(head.clone(), Either::Right(body)))
        };
        let error = match send(None).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        if upload.sent_bytes.load(Relaxed) > 0
            && !error.is_connect()
            && upload.failure.lock().is_none()
            && let Ok(refusal) = send(Some(REFUSAL_TIMEOUT)).await
            && !refusal.status().is_success()
        {
            return Ok(refusal);
        }
        Err(http_error(&error))
    }
}

impl HttpConnector for Http {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut head, body) = request.into_parts();
        head.headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("weir"));
        if head.method == Method::POST {
            head.headers.entry(CONTENT_LENGTH).or_insert(body.content_length().into());
        }
        // Attach the upload's body only to a PUT, because a token request may carry the extensions of the request that it is
        // made for.
        let upload = head.extensions.remove::<Arc<Upload>>().filter(|_| head.method == Method::PUT);
        let is_listing = head.uri.query().is_some_and(|query| query.contains("prefix="));
        let response = match upload {
            Some(upload) => self.put(head, upload).await?,
            None => {
                let request = http::Request::from_parts(head, Either::Left(body));
                self.0.request(request).await.map_err(|error| http_error(&error))?
            }
        };
        let limit = match response.status() {
            StatusCode::PARTIAL_CONTENT => usize::MAX,
            StatusCode::OK if is_listing => MAX_LISTING_BYTES,
            _ => MAX_DOCUMENT_BYTES,
        };
        Ok(response.map(|body| {
            HttpResponseBody::new(Limited::new(body, limit).map_err(|error| http_error(&*error)))
        }))
    }
}

/// Converts an error to an `HttpError` whose message includes the error's whole chain of causes.
fn http_error(error: &(dyn Error + 'static)) -> HttpError {
    let causes = std::iter::successors(Some(error), |error| (*error).source()).map(ToString::to_string);
    HttpError::new_boxed(HttpErrorKind::Unknown, causes.collect::<Vec<_>>().join(": ").into())
}

/// The real body of a PUT request. `object_store` accepts only bodies in memory, so it is given a placeholder of the same
/// length to sign; no signature covers the content. This value is passed in the request's extensions, and replaces the
/// placeholder when the request is sent.
pub(super) struct Upload {
    source: Source,
    attempt: Attempt,
    sent_bytes: AtomicU64,
    failure: Mutex<Option<Failure>>,
}

impl Upload {
    pub(super) fn new(source: &Source, attempt: &Attempt) -> Arc<Upload> {
        let (source, attempt) = (source.clone(), attempt.clone());
        Arc::new(Upload { source, attempt, sent_bytes: AtomicU64::new(0), failure: Mutex::new(None) })
    }

    pub(super) fn placeholder(&self) -> PutPayload {
        let (length, step) = (self.source.length(), ZEROS.len());
        (0..length)
            .step_by(step)
            .map(|at| Bytes::from_static(&ZEROS[..(length - at).min(step as u64) as usize]))
            .collect()
    }

    /// Returns the PUT request's `result`, or an error if the data to upload could not be read or was not sent completely.
    pub(super) fn check(&self, result: Result<(), Failure>) -> Result<(), Failure> {
        self.failure.lock().take().map_or(result, Err)?;
        match self.sent_bytes.load(Relaxed) {
            sent if sent == self.source.length() => Ok(()),
            sent => Err(Failure::unavailable(format!("the store acknowledged it after only {sent} bytes"))),
        }
    }
}

struct UploadBody {
    upload: Arc<Upload>,
    sent_bytes: u64,
    /// If set, the body has no bytes, and fails when this time is over.
    withheld: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl Body for UploadBody {
    type Data = Bytes;
    type Error = &'static str;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if self.is_end_stream() {
            return Poll::Ready(None);
        }
        let UploadBody { upload, sent_bytes, withheld } = &mut *self;
        if let Some(time) = withheld {
            ready!(time.as_mut().poll(context));
            return Poll::Ready(Some(Err("the body is withheld")));
        }
        Poll::Ready(Some(match upload.attempt.check().and_then(|()| upload.source.window(*sent_bytes)) {
            Ok(window) => {
                *sent_bytes += window.len() as u64;
                upload.sent_bytes.store(*sent_bytes, Relaxed);
                upload.attempt.progress(window.len() as u64);
                Ok(Frame::data(window))
            }
            Err(failure) => {
                *upload.failure.lock() = Some(failure);
                Err("the upload's source failed")
            }
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.sent_bytes == self.upload.source.length()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.upload.source.length() - self.sent_bytes)
    }
}
