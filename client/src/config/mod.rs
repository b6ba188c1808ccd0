//! The clients' configurations. Each client's options are declared once, in a macro that generates both the typed builder
//! methods and the Kafka property names.

pub(crate) mod file;
mod security;
mod tls;
mod token;
mod value;

use std::time::Duration;

use weir_protocol::java::trim;

use self::security::SaslSettings;
pub use self::security::SecurityProtocol;
use self::tls::TlsSettings;
pub use self::token::OAuthToken;
pub(crate) use self::token::TokenCallback;
pub(crate) use self::value::{Value, one_of};
use crate::{Error, Result};

/// Declares a configuration. Each row gives a builder method, a property name and a default. A row whose argument is
/// converted names that type in brackets. With `extends ClientConfig`, the common properties apply too.
/// `with` adds an optional field that is not a property. `families` adds fields that each take a family of properties.
macro_rules! options {
    ($(#[$meta:meta])* $config:ident $(extends $common:ident)? {
        $($(#[$doc:meta])* $name:literal $field:ident: $type:ty $([$argument:ty])? = $default:expr,)*
    } $(with { $extra:ident: $extra_type:ty })? $(families { $($family:ident: $family_type:ty,)* })?) => {
        $(#[$meta])*
        #[derive(Debug, Clone)]
        pub struct $config {
            $(pub(crate) client: $common,)?
            $(pub(crate) $field: $type,)*
            $(pub(crate) $extra: Option<$extra_type>,)?
            $($(pub(crate) $family: $family_type,)*)?
        }

        impl Default for $config {
            fn default() -> Self {
                Self { $(client: $common::default(),)? $($field: $default,)* $($extra: None,)? $($($family: Default::default(),)*)? }
            }
        }

        impl $config {
            $(
                $(#[$doc])*
                #[doc = concat!("\n\nProperty: `", $name, "`.")]
                #[must_use]
                pub fn $field(mut self, value: $crate::config::options!(@argument $type $(, $argument)?)) -> Self {
                    self.$field = $crate::config::options!(@convert value $(, $argument)?);
                    self
                }
            )*

            /// Sets a property by its Kafka name. Times are in milliseconds; sizes may have a unit, as in `16MiB`.
            ///
            /// # Errors
            /// [`Error::UnknownProperty`](crate::Error::UnknownProperty), or [`Error::Config`](crate::Error::Config) for an
            /// invalid value.
            pub fn set(&mut self, name: &str, value: &str) -> $crate::Result<&mut Self> {
                match name {
                    $($name => self.$field = $crate::config::parse($name, value)?,)*
                    $($(_ if self.$family.set(name, name, value) => {})*)?
                    _ => $crate::config::options!(@fallback self name value $($common)?)?,
                }
                Ok(self)
            }

            /// [Sets](Self::set) the properties of a Java properties file, such as a cloud provider's `client.properties`. One
            /// file often serves several clients, so an unknown property is only logged, unless it concerns security. It blocks.
            ///
            /// # Errors
            /// [`Error::Config`](crate::Error::Config) if the file cannot be read, or has an invalid value, an unknown security
            /// property or `config.providers`. The configuration is then unchanged.
            pub fn load(&mut self, path: impl AsRef<std::path::Path>) -> $crate::Result<&mut Self> {
                let mut loaded = self.clone();
                $crate::config::file::load(path.as_ref(), |name, value| loaded.set(name, value).map(drop))?;
                *self = loaded;
                Ok(self)
            }
        }

        $(
            impl $config {
                /// A configuration with default values and these bootstrap servers, a comma-separated list of `host:port`.
                pub fn new(bootstrap_servers: impl Into<String>) -> Self {
                    $common::new(bootstrap_servers).into()
                }
            }

            impl From<$common> for $config {
                fn from(client: $common) -> Self {
                    Self { client, ..Self::default() }
                }
            }
        )?
    };
    (@argument $type:ty) => { $type };
    (@argument $type:ty, $argument:ty) => { impl Into<$argument> };
    (@convert $value:ident) => { $value };
    (@convert $value:ident, $argument:ty) => { From::<$argument>::from($value.into()) };
    (@fallback $self:ident $name:ident $value:ident) => { $crate::config::unknown($name, $value) };
    (@fallback $self:ident $name:ident $value:ident $common:ident) => { $self.client.set($name, $value).map(drop) };
}
pub(crate) use options;

options! {
    /// What all clients have in common. The consumer's and the producer's configurations convert from it.
    ClientConfig {
        /// A comma-separated list of `host:port`. Required.
        "bootstrap.servers" bootstrap_servers: String [String] = String::new(),
        /// The name in brokers' logs and quotas. Default: `weir`.
        "client.id" client_id: String [String] = "weir".to_owned(),
        /// How long a broker may take to respond to one request. Default: 30 s.
        "request.timeout.ms" request_timeout: Duration = Duration::from_secs(30),
        /// How long a call may take, including retries. Default: 60 s.
        "default.api.timeout.ms" api_timeout: Duration = Duration::from_secs(60),
        /// How long opening a connection may take. Default: 10 s.
        "socket.connection.setup.timeout.ms" connect_timeout: Duration = Duration::from_secs(10),
        /// A connection that has been idle for this long is replaced before its next request; 0 keeps it. Default: 9 minutes.
        "connections.max.idle.ms" connections_max_idle: Duration = Duration::from_secs(540),
        /// Whether TCP keepalive probes are sent after a minute without traffic. Default: true.
        "socket.keepalive.enable" socket_keepalive: bool = true,
        /// The first pause between retries; it doubles with each failure. Default: 100 ms.
        "retry.backoff.ms" retry_backoff: Duration = Duration::from_millis(100),
        /// The longest pause between retries. Default: 1 s.
        "retry.backoff.max.ms" retry_backoff_max: Duration = Duration::from_secs(1),
        /// How often metadata is refreshed without an error prompting it. Default: 5 minutes.
        "metadata.max.age.ms" metadata_max_age: Duration = Duration::from_secs(300),
        /// The limit in bytes for receiving and decoding responses other than Fetch. It is used on demand and is separate
        /// from `buffer.memory`. Default: 64 MiB, enough for the metadata of about 200,000 partitions.
        "control.memory" control_memory: usize = 64 << 20,
        /// The kernel's receive buffer per connection, in bytes, outside `buffer.memory`. Default: sized by the kernel.
        "receive.buffer.bytes" receive_buffer_bytes: Option<usize> [usize] = None,
        /// The kernel's send buffer per connection, in bytes, outside `buffer.memory`. Default: sized by the kernel.
        "send.buffer.bytes" send_buffer_bytes: Option<usize> [usize] = None,
        /// Whether connections use TLS, SASL or both. Default: neither.
        "security.protocol" security_protocol: SecurityProtocol = SecurityProtocol::Plaintext,
    } with { token_callback: TokenCallback } families {
        tls: TlsSettings,
        sasl: SaslSettings,
    }
}

const MIN_CONTROL_MEMORY_BYTES: usize = 64 << 10;

impl ClientConfig {
    /// A configuration with default values and these bootstrap servers, a comma-separated list of `host:port`.
    pub fn new(bootstrap_servers: impl Into<String>) -> Self {
        Self::default().bootstrap_servers(bootstrap_servers)
    }

    pub(crate) fn validate(&self) -> Result<()> {
        if self.client_id.len() > weir_protocol::wire::MAX_STRING_BYTES {
            return Err(Error::config("client.id", "it is longer than 32767 bytes"));
        }
        at_least("control.memory", self.control_memory, MIN_CONTROL_MEMORY_BYTES)?;
        at_least("request.timeout.ms", self.request_timeout.as_millis(), 1)
    }
}

pub(crate) fn parse<T: Value>(name: &'static str, text: &str) -> Result<T> {
    let text = match trim(text) {
        // In Java, -1 leaves the size of a socket buffer to the kernel.
        "-1" if name.ends_with(".buffer.bytes") => "",
        "-1" if name == "connections.max.idle.ms" => "0",
        text => text,
    };
    // librdkafka allows a fractional `linger.ms`. Drop the fraction, because this client's timers are not that precise.
    let text = match text.split_once('.') {
        Some((whole, fraction))
            if name == "linger.ms" && fraction.bytes().all(|byte| byte.is_ascii_digit()) =>
        {
            whole
        }
        _ => text,
    };
    T::parse(text).map_err(|expected| Error::config(name, format!("{text:?} is not {expected}")))
}

/// Returns an error for an unknown property, except for those that cloud providers put into the properties file that they
/// hand out for all kinds of clients.
pub(crate) fn unknown(name: &str, value: &str) -> Result<()> {
    match name {
        "client.dns.lookup" if value.trim().eq_ignore_ascii_case("use_all_dns_ips") => Ok(()),
        "acks" | "session.timeout.ms" => Ok(()),
        _ if name.starts_with("schema.registry.") || name.starts_with("basic.auth.") => Ok(()),
        _ => Err(Error::UnknownProperty(name.to_owned())),
    }
}

pub(crate) fn at_least<T: PartialOrd + std::fmt::Display>(
    name: &'static str,
    value: T,
    least: T,
) -> Result<()> {
    if value < least {
        Err(Error::config(name, format!("{value} is below the minimum of {least}")))
    } else {
        Ok(())
    }
}

/// A duration as the protocol's milliseconds.
pub(crate) fn millis(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}
