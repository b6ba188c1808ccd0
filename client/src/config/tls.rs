//! The `ssl.*` properties, with the values of librdkafka's `ssl.ca.location` that name no file.

use std::path::Path;

use weir_net::tls;

use super::file;

const CA_LOCATION: &str = "ssl.ca.location";
/// The maximum total bytes of a directory of CA certificates. It is about twenty times the size of all public CA
/// certificates.
const MAX_DIRECTORY_BYTES: usize = 4 << 20;

#[derive(Debug, Clone, Default)]
pub(crate) struct TlsSettings {
    pub(crate) settings: tls::TlsSettings,
    /// The value of `ssl.ca.location`, unless Java's equivalent property was set later.
    ca_location: Option<String>,
    has_inline_certificates: bool,
}

impl TlsSettings {
    /// Sets a TLS property. Returns false for any other property.
    pub(super) fn set(&mut self, property: &str, name: &str, value: &str) -> bool {
        match property {
            CA_LOCATION => self.ca_location = Some(super::trim(value).to_owned()),
            "ssl.truststore.location" => self.ca_location = None,
            "ssl.ca.pem" | "ssl.truststore.certificates" => {
                self.has_inline_certificates = !value.trim().is_empty()
            }
            _ => {}
        }
        self.settings.set(property, name, value)
    }

    /// The TLS settings with `ssl.ca.location` resolved: a directory becomes its certificates, and `probe` becomes the
    /// system's. It does blocking I/O.
    pub(crate) fn resolve(&self) -> crate::Result<tls::TlsSettings> {
        let mut settings = self.settings.clone();
        let certificates = match self.ca_location.as_deref().filter(|_| !self.has_inline_certificates) {
            Some("probe") => String::new(),
            Some(path) if Path::new(path).is_dir() => read_directory(Path::new(path))
                .map_err(|reason| crate::Error::config(CA_LOCATION, format!("{path:?}: {reason}")))?,
            _ => return Ok(settings),
        };
        settings.set(CA_LOCATION, CA_LOCATION, "");
        settings.set("ssl.ca.pem", CA_LOCATION, &certificates);
        Ok(settings)
    }
}

/// The files that OpenSSL would trust: those that are named by the hash of their subject, such as `5ad8a5d6.0`.
fn read_directory(path: &Path) -> Result<String, String> {
    let mut certificates = String::new();
    for entry in path.read_dir().map_err(|error| format!("cannot read it: {error}"))? {
        let entry = entry.map_err(|error| format!("cannot read it: {error}"))?;
        let name = entry.file_name();
        let is_hashed = name.to_str().and_then(|name| name.split_once('.')).is_some_and(|(hash, index)| {
            hash.len() == 8
                && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
                && index.parse::<u32>().is_ok()
        });
        // Skip dangling links, because removing a certificate often leaves its link behind.
        if is_hashed && entry.path().is_file() {
            let bytes = file::read(&entry.path()).map_err(|reason| format!("{name:?}: {reason}"))?;
            certificates.extend([&*String::from_utf8_lossy(&bytes), "\n"]);
        }
        if certificates.len() > MAX_DIRECTORY_BYTES {
            return Err("its certificates are larger than 4 MiB".to_owned());
        }
    }
    if certificates.is_empty() {
        return Err(
            "the directory has no certificate with a hashed name; run `openssl rehash` on it, or name a file"
                .to_owned(),
        );
    }
    Ok(certificates)
}
