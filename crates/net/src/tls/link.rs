//! One certificate of a path, parsed in depth: its extensions and what they allow. Input is untrusted.

use x509_parser::prelude::{ParsedExtension, X509Certificate, X509Extension};

use super::certificate::Certificate;
use super::der::{Outline, Values};
use super::error::Refusal;
use super::names::{self, Names};

/// The supported X.509 extensions, each given by the last number of its object identifier below 2.5.29.
pub(super) mod id {
    pub(in crate::tls) const KEY_USAGE: u8 = 15;
    pub(in crate::tls) const ALTERNATIVE_NAMES: u8 = 17;
    pub(in crate::tls) const BASIC_CONSTRAINTS: u8 = 19;
    pub(in crate::tls) const NAME_CONSTRAINTS: u8 = 30;
    pub(in crate::tls) const DISTRIBUTION_POINTS: u8 = 31;
    pub(in crate::tls) const POLICIES: u8 = 32;
    pub(in crate::tls) const POLICY_MAPPINGS: u8 = 33;
    pub(in crate::tls) const POLICY_CONSTRAINTS: u8 = 36;
    pub(in crate::tls) const EXTENDED_KEY_USAGE: u8 = 37;
    pub(in crate::tls) const INHIBIT_ANY_POLICY: u8 = 54;
}

/// The extensions that the JDK processes, and so the only ones that may be critical.
const PROCESSED: [u8; 9] = [
    id::KEY_USAGE,
    id::ALTERNATIVE_NAMES,
    id::BASIC_CONSTRAINTS,
    id::NAME_CONSTRAINTS,
    id::POLICIES,
    id::POLICY_MAPPINGS,
    id::POLICY_CONSTRAINTS,
    id::EXTENDED_KEY_USAGE,
    id::INHIBIT_ANY_POLICY,
];
const NETSCAPE_TYPE_OID: &[u8] = b"\x60\x86\x48\x01\x86\xf8\x42\x01\x01";
/// Netscape's and Microsoft's "server gated cryptography", which the JDK takes for serverAuth.
const OLD_SERVER_USAGES: [&str; 2] = ["2.16.840.1.113730.4.1", "1.3.6.1.4.1.311.10.3.3"];

/// The parsed value of the certificate's extension of the given enum variant, if it has that extension.
macro_rules! extension {
    ($link:expr, $variant:ident) => {
        $link.x509.extensions().iter().find_map(|it| match it.parsed_extension() {
            x509_parser::prelude::ParsedExtension::$variant(value) => Some(value),
            _ => None,
        })
    };
}
pub(super) use extension;

/// Whether a certificate identifies the client or the broker of a TLS connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Client,
    Broker,
}

#[derive(Debug)]
pub(super) struct Link<'a> {
    pub(super) outline: Outline<'a>,
    pub(super) x509: X509Certificate<'a>,
    pub(super) summary: Certificate,
}

impl<'a> Link<'a> {
    /// Parses a certificate in depth. That allocates a multiple of its size, so a peer's certificate must be
    /// verified first.
    pub(super) fn parse(outline: Outline<'a>) -> Result<Self, Refusal> {
        let (_, x509) = x509_parser::parse_x509_certificate(outline.der).map_err(|_| Refusal::malformed())?;
        let link = Link { summary: Certificate::of(&x509).map_err(|_| Refusal::malformed())?, outline, x509 };
        let is_allowed = link.is_version_3() || link.x509.extensions().is_empty();
        if !is_allowed || link.x509.version().0 > 2 || link.x509.extensions_map().is_err() {
            return Err(link.refuse("has an extension twice, or one that its X.509 version does not allow"));
        }
        Ok(link)
    }

    /// Builds the error that refuses this certificate. `what` is the end of a sentence whose subject is the certificate.
    pub(super) fn refuse(&self, what: impl std::fmt::Display) -> Refusal {
        Refusal::Because(format!("{:?} {what}", self.summary.subject))
    }

    pub(super) fn find(&self, id: u8) -> Option<&X509Extension<'a>> {
        self.x509.extensions().iter().find(|it| it.oid.as_bytes() == [0x55, 0x1d, id])
    }

    pub(super) fn names(&self) -> Names<'_> {
        Names {
            subject: self.outline.subject,
            alternatives: self.find(id::ALTERNATIVE_NAMES).and_then(|it| Values::of_sequence(it.value)),
            common_name: self.summary.common_name.as_deref(),
        }
    }

    pub(super) fn is_version_3(&self) -> bool {
        self.x509.version().0 == 2
    }

    pub(super) fn is_self_issued(&self) -> bool {
        names::is_same(self.outline.subject, self.outline.issuer)
    }

    pub(super) fn is_ca(&self) -> bool {
        extension!(self, BasicConstraints).is_some_and(|it| it.ca)
    }

    /// The maximum number of authorities below this certificate in a path.
    pub(super) fn path_length(&self) -> usize {
        let limit = extension!(self, BasicConstraints).and_then(|it| it.path_len_constraint);
        limit.map_or(usize::MAX, |limit| limit as usize)
    }

    /// Checks that this certificate may issue certificates. The error text is the end of a sentence whose subject is the
    /// certificate.
    pub(super) fn check_authority(&self) -> Result<(), &'static str> {
        let may_sign = extension!(self, KeyUsage).is_some_and(|it| it.key_cert_sign());
        match self.is_ca() {
            false => Err("is not an authority (it lacks CA:TRUE)"),
            true if !may_sign && self.find(id::KEY_USAGE).is_some() => {
                Err("may not issue certificates (its key usage lacks keyCertSign)")
            }
            true => Ok(()),
        }
    }

    /// Whether this certificate's authority key identifier, if it has one, matches `issuer`.
    pub(super) fn identifies(&self, issuer: &Link<'_>) -> bool {
        extension!(self, AuthorityKeyIdentifier).is_none_or(|expected| {
            let keys = expected.key_identifier.as_ref().zip(extension!(issuer, SubjectKeyIdentifier));
            keys.is_none_or(|(expected, found)| expected.0 == found.0)
                && (expected.authority_cert_serial)
                    .is_none_or(|serial| !issuer.is_version_3() || serial == issuer.outline.serial)
        })
    }

    /// Checks the validity period at `now`, in seconds since 1970.
    pub(super) fn check_validity(&self, now: i64, is_leaf: bool) -> Result<(), Refusal> {
        if is_leaf && now > self.summary.not_after {
            return Err(Refusal::Expired(self.summary.not_after));
        }
        self.summary.check_validity(now).map_err(|error| Refusal::Because(error.to_string()))
    }

    /// Refuses a certificate with an unsupported critical extension or a malformed known one, or with neither a subject nor a
    /// critical subjectAltName.
    pub(super) fn check_extensions(&self) -> Result<(), Refusal> {
        for it in self.x509.extensions() {
            let is_processed = matches!(it.oid.as_bytes(), [0x55, 0x1d, id] if PROCESSED.contains(id));
            if it.critical && !is_processed {
                return Err(self
                    .refuse(format_args!("has the critical extension {}, which is not supported", it.oid)));
            }
            // Name constraints are not checked for syntax here, because they are parsed where they are applied.
            let is_parsed = !matches!(it.parsed_extension(), ParsedExtension::ParseError { .. })
                || it.oid.as_bytes() == [0x55, 0x1d, id::NAME_CONSTRAINTS];
            if !is_parsed && (is_processed || it.oid.as_bytes() == NETSCAPE_TYPE_OID) {
                return Err(self.refuse(format_args!("has a malformed extension {}", it.oid)));
            }
        }
        let alternatives = self.find(id::ALTERNATIVE_NAMES);
        if alternatives.is_some() && self.names().alternatives.and_then(Values::checked).is_none() {
            return Err(self.refuse("has malformed alternative names"));
        }
        if self.outline.subject.content.is_empty() && !alternatives.is_some_and(|it| it.critical) {
            return Err(self.refuse("has no subject and no critical subjectAltName"));
        }
        Ok(())
    }

    /// Whether the first certificate of a chain may be used in `role`.
    pub(super) fn check_usage(&self, role: Role) -> Result<(), Refusal> {
        let is_client = role == Role::Client;
        if extension!(self, KeyUsage).is_some_and(|it| !it.digital_signature()) {
            return Err(self.refuse("may not sign a handshake (its key usage lacks digitalSignature)"));
        }
        let is_allowed = extension!(self, ExtendedKeyUsage).is_none_or(|it| {
            let is_old = it.other.iter().any(|oid| OLD_SERVER_USAGES.contains(&oid.to_id_string().as_str()));
            it.any || if is_client { it.client_auth } else { it.server_auth || is_old }
        });
        let name = if is_client { "client" } else { "server" };
        if !is_allowed {
            return Err(
                self.refuse(format_args!("is not for a {name} (its extended key usage lacks {name}Auth)"))
            );
        }
        if extension!(self, NSCertType)
            .is_some_and(|it| !if is_client { it.ssl_client() } else { it.ssl_server() })
        {
            return Err(self.refuse(format_args!("is not for a {name} (its nsCertType lacks {name})")));
        }
        Ok(())
    }
}
