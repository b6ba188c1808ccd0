//! The authentication phase of a SASL listener: it serves ApiVersions and the SASL exchange itself, and closes the
//! connection on anything else. The request loop starts only after it, and comes back for re-authentication (KIP-368).
//!
//! Invariant: while a login waits for the peer, it holds no memory except that of its [`Login`].

use tokio::time::{sleep, timeout};
use weir_net::sasl::{Identity, MAX_NAME_BYTES, Mechanism, Refusal, Step, oauthbearer};
use weir_net::{Principal, ReceiveError, Receiver, SMALL_BYTES, foreign_protocol};
use weir_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, ErrorCode, RequestHeader, SaslAuthenticateRequest,
    SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use weir_protocol::wire::{DecodeError, EncodeError, Reader, Sink};

use super::error::ConnectionError;
use super::handlers::k18_api_versions;
use super::response::ResponseHeader;
use super::table;
use crate::broker::Broker;
use crate::runtime::now_ms;
use crate::security::sasl::{Exchange, LOGIN_BYTES, Login, SaslListener, Verifier};
use crate::telemetry::metrics::RequestTimes;

/// The bytes of memory needed for each byte of a login frame. They cover the growing frame, its decoded copy, and what the
/// SASL mechanism keeps and echoes.
const BYTES_PER_FRAME_BYTE: u64 = 8;
const MIN_REAUTHENTICATION_INTERVAL_MS: u64 = 1000;

/// The end of an authenticated connection's session. Times are those of `ConnectionState::now_ms`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Session {
    mechanism: Mechanism,
    expires_ms: u64,
    /// The earliest time at which the client may re-authenticate this SASL session.
    renewable_ms: u64,
}

impl Session {
    /// Whether a request of `api` begins a SASL re-authentication. If the session has expired, any other request closes the
    /// connection.
    pub(super) fn is_renewed_by(
        &self,
        api: ApiKey,
        broker: &Broker,
        receiver: &Receiver,
    ) -> Result<bool, ConnectionError> {
        let now_ms = receiver.state.now_ms();
        if api == ApiKey::SaslHandshake && now_ms >= self.renewable_ms {
            return Ok(true);
        }
        if now_ms < self.expires_ms {
            return Ok(false);
        }
        broker.security.sasl.listener(receiver.state.listener).inspect(|listener| listener.expired.inc());
        Err(ConnectionError::SessionExpired)
    }
}

/// Authenticates a connection with SASL, and returns the new session if it expires. For a re-authentication, `renewal` has
/// the current session and the size of the SaslHandshake request that is arriving.
pub(super) async fn authenticate(
    broker: &Broker,
    receiver: &mut Receiver,
    mut login: Box<Login>,
    renewal: Option<(Session, usize)>,
) -> Result<Option<Session>, ConnectionError> {
    let Some(listener) = broker.security.sasl.listener(receiver.state.listener) else {
        return Err(ConnectionError::Refused);
    };
    // Take the lease before allocating the authentication future that it covers.
    let covered = Box::pin(timeout(
        listener.timeout,
        login.cover(LOGIN_BYTES, &broker.network.registry, &broker.telemetry),
    ))
    .await;
    let gate = Gate {
        broker,
        listener,
        receiver,
        login,
        renewal,
        fixed_bytes: LOGIN_BYTES,
        mechanism: None,
        is_refused: false,
    };
    Box::pin(gate.run(matches!(covered, Ok(Ok(()))))).await
}

struct Gate<'a> {
    broker: &'a Broker,
    listener: &'a SaslListener,
    receiver: &'a mut Receiver,
    login: Box<Login>,
    renewal: Option<(Session, usize)>,
    /// The memory leased for this SASL login itself, excluding that for its requests, in bytes.
    fixed_bytes: u64,
    mechanism: Option<Mechanism>,
    is_refused: bool,
}

/// A request that was received during authentication. Its header is decoded, but its body is not.
struct Received {
    header: ResponseHeader,
    body: Vec<u8>,
}

impl Received {
    fn decode<T>(
        &self,
        decode: fn(&mut Reader<'_>, i16) -> Result<T, DecodeError>,
    ) -> Result<T, ConnectionError> {
        let ResponseHeader { api, version, .. } = self.header;
        decode(&mut Reader::new(&self.body, 256 + 2 * self.body.len()), version)
            .map_err(|error| ConnectionError::Decode { api, version, error })
    }
}

impl<'a> Gate<'a> {
    async fn run(mut self, is_covered: bool) -> Result<Option<Session>, ConnectionError> {
        if !is_covered {
            return Err(
                self.refuse(&Refusal::new("there is no memory for a login; raise memory.budget.bytes"))
            );
        }
        let limit = self.listener.timeout;
        let Ok(result) = timeout(limit, self.exchange()).await else {
            let (id, peer, ms) = (self.receiver.state.id, self.receiver.state.peer, limit.as_millis());
            let what =
                format_args!("closed connection {id} from {peer}: it did not authenticate within {ms} ms");
            self.broker.telemetry.limit_reached("sasl.server.authentication.timeout.ms", &what);
            return Err(ConnectionError::Refused);
        };
        self.receiver.release_if_empty();
        result
    }

    async fn exchange(&mut self) -> Result<Option<Session>, ConnectionError> {
        let (verifier, is_raw) = self.handshake().await?;
        self.fixed_bytes += verifier.exchange_bytes();
        let (broker, mut exchange) = (self.broker, Exchange::default());
        loop {
            let (header, message) = self.message(is_raw).await?;
            let step = exchange
                .step(
                    verifier,
                    &message,
                    || broker.image(),
                    broker.security.token_key.as_ref(),
                    &broker.memory.budgets.work,
                )
                .await;
            let admitted = match step {
                Ok(Step::Challenge(challenge)) => {
                    self.respond(header, Some(challenge), 0).await?;
                    continue;
                }
                Ok(Step::Done(identity, last)) => {
                    self.admit(verifier, &identity, &mut exchange).map(|lifetime_ms| (lifetime_ms, last))
                }
                Err(refusal) => Err(refusal),
            };
            let (lifetime_ms, last) = match admitted {
                Ok(admitted) => admitted,
                Err(refusal) => return Err(self.fail(verifier.mechanism, header, &refusal).await),
            };
            self.listener.successes[usize::from(self.renewal.is_some())].inc();
            if header.is_none_or(|header| header.version == 0) {
                self.listener.without_reauthentication.inc();
            }
            let now_ms = self.receiver.state.now_ms();
            self.respond(header, last, lifetime_ms.unwrap_or(0)).await?;
            return Ok(lifetime_ms.map(|ms| Session {
                mechanism: verifier.mechanism,
                expires_ms: now_ms.saturating_add(ms.unsigned_abs()),
                renewable_ms: self.renewal.map_or(0, |_| now_ms + MIN_REAUTHENTICATION_INTERVAL_MS),
            }));
        }
    }

    /// Serves requests until a SaslHandshake succeeds. Returns the chosen mechanism, and whether the SASL messages that
    /// follow come without a Kafka request header.
    async fn handshake(&mut self) -> Result<(&'a Verifier, bool), ConnectionError> {
        let mut size = self.renewal.map(|(_, size)| size);
        let mut has_versions = false;
        let request = loop {
            let request = self.request(size.take()).await?;
            let header = request.header;
            match header.api {
                ApiKey::SaslHandshake => break request,
                ApiKey::ApiVersions if !has_versions => {
                    let is_known = is_supported(header.api, header.version);
                    let response = match is_known {
                        true => k18_api_versions::response(
                            &request.decode(ApiVersionsRequest::decode)?,
                            header.version,
                            self.broker,
                            &self.receiver.state,
                        ),
                        false => k18_api_versions::unsupported(self.broker),
                    };
                    has_versions = response.error_code.is_ok();
                    let header =
                        ResponseHeader { version: if is_known { header.version } else { 0 }, ..header };
                    let frame =
                        self.encode(header, response.error_code, |out| response.encode(out, header.version))?;
                    drop(response);
                    self.send(&frame).await?;
                }
                api => return Err(self.unexpected(api).await),
            }
        };
        let wanted = request.decode(SaslHandshakeRequest::decode)?.mechanism;
        let verifiers = &self.listener.verifiers;
        let verifier = verifiers.iter().find(|verifier| verifier.mechanism.name() == wanted);
        let response = SaslHandshakeResponse {
            error_code: verifier.map_or(ErrorCode::UNSUPPORTED_SASL_MECHANISM, |_| ErrorCode::NONE),
            mechanisms: verifiers.iter().map(|verifier| verifier.mechanism.name().to_owned()).collect(),
        };
        let frame = self.encode(request.header, response.error_code, |out| {
            response.encode(out, request.header.version)
        })?;
        let Some(verifier) = verifier else {
            let wanted: String = wanted.chars().take(32).collect();
            let error = self
                .refuse(&Refusal::new(format!("the mechanism {wanted:?} is not in sasl.enabled.mechanisms")));
            sleep(self.listener.failure_delay).await;
            return self.send(&frame).await.and(Err(error));
        };
        self.mechanism = Some(verifier.mechanism);
        self.send(&frame).await?;
        Ok((verifier, request.header.version == 0))
    }

    /// Receives the client's next SASL message. Also returns the header for the response, unless messages come without
    /// headers.
    async fn message(&mut self, is_raw: bool) -> Result<(Option<ResponseHeader>, Vec<u8>), ConnectionError> {
        if is_raw {
            let size = self.size().await?;
            return Ok((None, self.frame(size).await?));
        }
        let request = self.request(None).await?;
        let header = request.header;
        if header.api == ApiKey::SaslAuthenticate {
            return Ok((Some(header), request.decode(SaslAuthenticateRequest::decode)?.auth_bytes));
        }
        let error = self.unexpected(header.api).await;
        let error_code = ErrorCode::ILLEGAL_SASL_STATE;
        let frame = self.encode(header, error_code, |out| match header.api {
            ApiKey::SaslHandshake => {
                SaslHandshakeResponse { error_code, mechanisms: Vec::new() }.encode(out, header.version)
            }
            api => {
                let version = if is_supported(api, header.version) { header.version } else { 0 };
                ApiVersionsResponse { error_code, ..Default::default() }.encode(out, version)
            }
        })?;
        self.send(&frame).await?;
        Err(error)
    }

    /// Sets the authenticated identity as the connection's principal. Returns the SASL session's lifetime, if it has one.
    fn admit(
        &self,
        verifier: &Verifier,
        identity: &Identity,
        exchange: &mut Exchange,
    ) -> Result<Option<i64>, Refusal> {
        let refuse = |reason: String| Refusal::of(&identity.name, reason);
        if identity.name.len() > MAX_NAME_BYTES {
            return Err(refuse(format!("the user name is longer than {MAX_NAME_BYTES} bytes")));
        }
        let stored = exchange.stored.take();
        self.broker
            .network
            .registry
            .set_credential(self.receiver.state.id, stored.as_ref().map(|it| it.id()));
        if stored.is_some_and(|it| !it.is_in(&self.broker.image())) {
            return Err(refuse("the credential was deleted during the login".to_owned()));
        }
        let (state, principal) = (
            &self.receiver.state,
            exchange.token_owner.take().unwrap_or_else(|| Principal::user(&identity.name)),
        );
        match self.renewal {
            None => self
                .broker
                .network
                .registry
                .authenticate(state, principal)
                .map_err(|error| refuse(error.to_string()))?,
            Some((session, _))
                if session.mechanism == verifier.mechanism
                    && state.principal().as_str() == principal.as_str()
                    && state.principal().is_token_authenticated() == principal.is_token_authenticated() => {}
            Some(_) => {
                return Err(refuse("re-authentication cannot change the user or the mechanism".to_owned()));
            }
        }
        // Report a session lifetime above 0, which would mean no limit, even for a token that is accepted only within the
        // clock skew and has no time left.
        let credential_ms = identity.expires_ms.map(|ms| ms.saturating_sub(now_ms()).max(1));
        Ok(credential_ms.into_iter().chain(verifier.max_session_ms).min())
    }

    /// Refuses a client's credentials, with Kafka's message.
    async fn fail(
        &mut self,
        mechanism: Mechanism,
        mut header: Option<ResponseHeader>,
        refusal: &Refusal,
    ) -> ConnectionError {
        let error = self.refuse(refusal);
        sleep(self.listener.failure_delay).await;
        let message = match mechanism {
            Mechanism::Plain => "Authentication failed: Invalid username or password".to_owned(),
            Mechanism::OAuthBearer => {
                // RFC 7628 sends an OAUTHBEARER error as a challenge, which the client acknowledges.
                if self.respond(header, Some(oauthbearer::INVALID_TOKEN.into()), 0).await.is_err() {
                    return error;
                }
                header = self.message(header.is_none()).await.ok().and_then(|(header, _)| header);
                oauthbearer::INVALID_TOKEN.to_owned()
            }
            _ => format!(
                "Authentication failed during authentication due to invalid credentials with SASL mechanism {}",
                mechanism.name()
            ),
        };
        if let Some(header) = header {
            let error_code = ErrorCode::SASL_AUTHENTICATION_FAILED;
            let response =
                SaslAuthenticateResponse { error_code, error_message: Some(message), ..Default::default() };
            if let Ok(frame) = self.encode(header, error_code, |out| response.encode(out, header.version)) {
                let _ = self.send(&frame).await;
            }
        }
        error
    }

    async fn unexpected(&mut self, api: ApiKey) -> ConnectionError {
        let hint = if self.mechanism.is_none() { "; the client may lack security.protocol" } else { "" };
        let error = self
            .refuse(&Refusal::new(format!("unexpected {} request before authentication{hint}", api.name())));
        sleep(self.listener.failure_delay).await;
        error
    }

    /// Counts and logs the login's failure, once.
    fn refuse(&mut self, Refusal { reason, user }: &Refusal) -> ConnectionError {
        if !std::mem::replace(&mut self.is_refused, true) {
            self.listener.failures[usize::from(self.renewal.is_some())].inc();
            if let Some(suppressed) = self.broker.telemetry.login_log.allow() {
                let state = &self.receiver.state;
                tracing::warn!(
                    connection = state.id, peer = %state.peer, listener = self.broker.listener_name(state.listener),
                    mechanism = self.mechanism.map(Mechanism::name), user = user.as_ref().map(tracing::field::debug), suppressed,
                    "failed authentication: {reason}",
                );
            }
        }
        ConnectionError::Refused
    }

    async fn size(&mut self) -> Result<usize, ConnectionError> {
        self.receiver.ensure(4).await?;
        self.receiver.state.active();
        let prefix = *self.receiver.available().first_chunk().ok_or(ReceiveError::Closed)?;
        if let Some(protocol) = foreign_protocol(prefix).filter(|_| self.mechanism.is_none()) {
            return Err(ConnectionError::Foreign(protocol));
        }
        self.receiver.consume(4);
        Ok(u32::from_be_bytes(prefix) as usize)
    }

    /// Receives one frame of a SASL login, and leases its memory as the bytes arrive.
    async fn frame(&mut self, size: usize) -> Result<Vec<u8>, ConnectionError> {
        let limit = self.listener.max_frame_bytes;
        if size > limit {
            let reason = format!("a frame of {size} bytes exceeds sasl.server.max.receive.size = {limit}");
            return Err(self.refuse(&Refusal::new(reason)));
        }
        let mut frame = Vec::new();
        while frame.len() < size {
            let part = (size - frame.len()).min(frame.len().max(SMALL_BYTES));
            self.receiver.ensure(part.min(SMALL_BYTES)).await?;
            let bytes = self.fixed_bytes + (frame.len() + part) as u64 * BYTES_PER_FRAME_BYTE;
            if let Err(reason) =
                self.login.cover(bytes, &self.broker.network.registry, &self.broker.telemetry).await
            {
                return Err(self.refuse(&Refusal::new(reason)));
            }
            self.receiver.read_into(&mut frame, part).await?;
        }
        self.receiver.release_if_empty();
        Ok(frame)
    }

    /// Receives a request of one of the three APIs that are allowed during authentication. Of any other request, only the
    /// API key is read.
    async fn request(&mut self, size: Option<usize>) -> Result<Received, ConnectionError> {
        let size = match size {
            Some(size) => size,
            None => self.size().await?,
        };
        self.receiver.ensure(size.min(8)).await?;
        let Some(&[k0, k1, v0, v1, id @ ..]) =
            self.receiver.available().first_chunk::<8>().filter(|_| size >= 8)
        else {
            return Err(self.refuse(&Refusal::new(format!("a frame of {size} bytes is not a request"))));
        };
        let version = i16::from_be_bytes([v0, v1]);
        let api = match ApiKey::from_code(i16::from_be_bytes([k0, k1])) {
            Some(api @ ApiKey::ApiVersions) => api,
            Some(api @ (ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)) if is_supported(api, version) => {
                api
            }
            Some(api) => return Err(self.unexpected(api).await),
            None => {
                return Err(
                    self.refuse(&Refusal::new("the connection did not begin with a Kafka SASL handshake"))
                );
            }
        };
        let mut body = self.frame(size).await?;
        if is_supported(api, version) {
            let mut reader = Reader::new(&body, 256 + 2 * body.len());
            RequestHeader::decode(&mut reader, api.request_header_version(version))
                .map_err(ConnectionError::Header)?;
            let header_bytes = reader.position();
            body.drain(..header_bytes);
        }
        self.broker.telemetry.metrics.apis.began(api, version);
        let header = ResponseHeader {
            api,
            version,
            correlation_id: i32::from_be_bytes(id),
            connection: self.receiver.state.id,
        };
        Ok(Received { header, body })
    }

    /// Sends a mechanism's message: in a SaslAuthenticate response, or after a handshake of version 0 as a frame of its own.
    async fn respond(
        &self,
        header: Option<ResponseHeader>,
        message: Option<Vec<u8>>,
        session_lifetime_ms: i64,
    ) -> Result<(), ConnectionError> {
        let frame = match (header, message) {
            (None, None) => return Ok(()),
            (None, Some(message)) => [&(message.len() as u32).to_be_bytes()[..], &message].concat(),
            (Some(header), message) => {
                let auth_bytes = message.unwrap_or_default();
                let response =
                    SaslAuthenticateResponse { auth_bytes, session_lifetime_ms, ..Default::default() };
                self.encode(header, ErrorCode::NONE, |out| response.encode(out, header.version))?
            }
        };
        self.send(&frame).await
    }

    /// Encodes a response during a SASL login, and counts it in the request metrics.
    fn encode(
        &self,
        header: ResponseHeader,
        code: ErrorCode,
        encode: impl Fn(&mut dyn Sink) -> Result<(), EncodeError>,
    ) -> Result<Vec<u8>, ConnectionError> {
        let body_bytes = super::response::count(&encode)?;
        let mut frame = Vec::with_capacity(header.size_bytes() + body_bytes);
        header.put(&mut frame, body_bytes);
        encode(&mut frame)?;
        let apis = &self.broker.telemetry.metrics.apis;
        apis.responded(header.api, (!code.is_ok()).then_some(code.0));
        apis.ended(header.api, Some(RequestTimes::default()));
        Ok(frame)
    }

    async fn send(&self, frame: &[u8]) -> Result<(), ConnectionError> {
        Ok(self.receiver.transport.send_bytes(&self.receiver.state, frame, false).await?)
    }
}

fn is_supported(api: ApiKey, version: i16) -> bool {
    table::find(api.code()).is_some_and(|row| row.versions.contains(version))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size_of_future<'a, F>(_: impl Fn(Gate<'a>, bool) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn a_login_fits_in_its_lease() {
        let future = size_of_future(Gate::run);
        assert!(future + SMALL_BYTES + 256 <= LOGIN_BYTES as usize, "{future}");
    }
}
