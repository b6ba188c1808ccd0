//! GSSAPI (RFC 4752) with Kerberos 5: a security context, then an exchange in which both sides choose no security layer.
//!
//! MIT's library does the Kerberos work. Its calls block: on key tabs, the replay cache and, for a client, the KDC.

#[cfg(feature = "gssapi")]
mod library;
#[cfg(not(feature = "gssapi"))]
#[path = "absent.rs"]
mod library;
mod rules;

use self::library::Context;
pub use self::rules::Rules;
use super::error::{ConfigError, KerberosError};
use super::jaas::Module;
use super::{Identity, Refusal, Step};
use crate::java::JvmOptions;

/// The bytes that the Kerberos library allocates for one authentication exchange, besides copies of its messages.
pub const CONTEXT_BYTES: usize = 32 << 10;
/// The mask of security layers with only "none" set, and a maximum message size of 0.
const NO_LAYER: [u8; 4] = [1, 0, 0, 0];

/// The server side of Kerberos authentication: the service's principal and keytab, and the rules that map principals to user
/// names.
#[derive(Debug)]
pub struct Acceptor {
    principal: String,
    keytab: Option<String>,
    default_realm: String,
    rules: Rules,
}

impl Acceptor {
    /// Reads a `Krb5LoginModule`, and checks that the library loads and that the key tab has the principal's keys.
    pub fn new(module: &Module, service_name: Option<&str>, rules: Rules) -> Result<Self, ConfigError> {
        check_configuration_file()?;
        let principal = module.option("principal").ok_or(ConfigError::NoPrincipal)?;
        let service = principal.split(['/', '@']).next();
        if let Some(name) = service_name.or(module.option("serviceName")).filter(|name| service != Some(name))
        {
            tracing::warn!(
                "the Kerberos service name is {name:?}, but clients must ask for the principal {principal:?}"
            );
        }
        let keytab = module.option("keyTab").map(str::to_owned);
        Context::acceptor(principal, keytab.as_deref())
            .map_err(|error| ConfigError::Acceptor { principal: principal.to_owned(), error })?;
        Ok(Self { principal: principal.to_owned(), keytab, default_realm: library::default_realm(), rules })
    }

    /// Begins an exchange. The key tab is read each time, so that keys can be rotated.
    pub fn start(&self) -> Result<Server, Refusal> {
        let context = Context::acceptor(&self.principal, self.keytab.as_deref())
            .map_err(|error| Refusal::new(error.to_string()))?;
        Ok(Server { context, phase: Phase::Context })
    }
}

/// The Kerberos library reads its configuration from `KRB5_CONFIG` or `/etc/krb5.conf`. If Java was told to use another
/// file, its default realm could differ, and principals would map to other users.
fn check_configuration_file() -> Result<(), KerberosError> {
    match JvmOptions::of_environment().property("java.security.krb5.conf") {
        Some((variable, path)) if path != "/etc/krb5.conf" && std::env::var_os("KRB5_CONFIG").is_none() => {
            Err(KerberosError::OtherConfiguration { variable, path: path.to_owned() })
        }
        _ => Ok(()),
    }
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Context,
    /// The server has sent its last context token and waits for the client to confirm it.
    Confirmation,
    Layer,
}

/// The server's side of one GSSAPI (Kerberos) authentication.
#[derive(Debug)]
pub struct Server {
    context: Context,
    phase: Phase,
}

impl Server {
    /// Responds to a client's message. Input is untrusted.
    pub fn step(&mut self, acceptor: &Acceptor, message: &[u8]) -> Result<Step, Refusal> {
        match self.phase {
            Phase::Context => {
                let (token, is_established) =
                    self.context.step(message).map_err(|error| Refusal::new(error.to_string()))?;
                if is_established && token.is_empty() {
                    return self.offer_layer();
                }
                self.phase = if is_established { Phase::Confirmation } else { Phase::Context };
                Ok(Step::Challenge(token))
            }
            Phase::Confirmation => self.offer_layer(),
            Phase::Layer => {
                let principal = self.context.peer();
                let choice = self
                    .context
                    .unwrap(message)
                    .map_err(|error| Refusal::of(principal, error.to_string()))?;
                // The client's last message may end with an authorization id, which is ignored, as in Kafka.
                if choice.len() < NO_LAYER.len() || choice[0] != NO_LAYER[0] {
                    return Err(Refusal::of(
                        principal,
                        "the client asks for a SASL security layer; use SASL_SSL",
                    ));
                }
                let name = acceptor.rules.apply(principal, &acceptor.default_realm).ok_or_else(|| {
                    Refusal::of(
                        principal,
                        "sasl.kerberos.principal.to.local.rules gives no name for the principal",
                    )
                })?;
                Ok(Step::Done(Identity { name, expires_ms: None }, None))
            }
        }
    }

    fn offer_layer(&mut self) -> Result<Step, Refusal> {
        self.phase = Phase::Layer;
        self.context.wrap(&NO_LAYER).map(Step::Challenge).map_err(|error| Refusal::new(error.to_string()))
    }
}

/// Where a client's tickets come from, and which service it asks for.
#[derive(Clone, Debug)]
pub(super) struct Initiator {
    pub(super) service: String,
    pub(super) principal: Option<String>,
    pub(super) keytab: Option<String>,
    pub(super) ticket_cache: Option<String>,
}

impl Initiator {
    /// Begins an exchange with `host`, and returns the client and its first message.
    pub(super) fn start(&self, host: &str) -> Result<(Client, Vec<u8>), KerberosError> {
        check_configuration_file()?;
        let mut context = Context::initiator(self, host)?;
        let (token, is_established) = context.step(&[])?;
        Ok((Client { context, is_established }, token))
    }
}

/// The client's side of one GSSAPI (Kerberos) authentication.
#[derive(Debug)]
pub(super) struct Client {
    context: Context,
    is_established: bool,
}

impl Client {
    /// Processes the server's message, and returns the client's next message and whether that is its last. Input is
    /// untrusted.
    pub(super) fn step(&mut self, message: &[u8]) -> Result<(Vec<u8>, bool), KerberosError> {
        if !self.is_established {
            let token;
            (token, self.is_established) = self.context.step(message)?;
            return Ok((token, false));
        }
        match self.context.unwrap(message)?.as_slice() {
            [layers, _, _, _] if layers & NO_LAYER[0] != 0 => Ok((self.context.wrap(&NO_LAYER)?, true)),
            _ => Err(KerberosError::LayerRequired),
        }
    }
}
