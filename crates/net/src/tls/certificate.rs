//! What weir reads from an X.509 certificate: its names and its validity. Input is untrusted.

use std::fmt::Write;

use x509_parser::der_parser::asn1_rs::{Any, Tag, ToDer};
use x509_parser::oid_registry::OID_X509_COMMON_NAME as COMMON_NAME;
use x509_parser::prelude::{ASN1Time, AttributeTypeAndValue, X509Certificate, X509Error, X509Name};

use super::der::Outline;
use super::names;

/// The attribute types that RFC 2253 has keywords for.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// Why a certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum CertificateError {
    #[error("invalid certificate: {0}")]
    Malformed(x509_parser::nom::Err<X509Error>),
    #[error("invalid certificate: {0}")]
    MalformedNames(X509Error),
    #[error("the certificate {subject:?} expired on {}", date(*.not_after))]
    Expired { subject: String, not_after: i64 },
    #[error("the certificate {subject:?} is not valid before {}", date(*.not_before))]
    NotYetValid { subject: String, not_before: i64 },
}

/// A certificate's names and validity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The subject in RFC 2253 form, as Java's `X500Principal` spells it.
    pub subject: String,
    /// The end of the validity period, in seconds since 1970.
    pub not_after: i64,
    pub(super) not_before: i64,
    pub(super) alternative_names: Vec<String>,
    /// The subject's most specific common name.
    pub(super) common_name: Option<String>,
    pub(super) public_key: Vec<u8>,
    pub(super) is_version_1: bool,
    /// Whether this is the `intermediate` of another certificate.
    pub(super) is_intermediate: bool,
    /// The issuer that a key store's chain has for its first certificate, unless it is a root. Certificates further up do not
    /// count, because they often are cross-signed roots that peers do not need.
    intermediate: Option<Box<Certificate>>,
}

impl Certificate {
    pub(super) fn parse(der: &[u8]) -> Result<Self, CertificateError> {
        let (_, it) = x509_parser::parse_x509_certificate(der).map_err(CertificateError::Malformed)?;
        Self::of(&it)
    }

    /// Parses the first certificate of a key store's chain, which `next` follows.
    pub(super) fn parse_own(der: &[u8], next: Option<&[u8]>) -> Result<Self, CertificateError> {
        let issuer = next.and_then(Outline::parse).filter(|it| !names::is_same(it.subject, it.issuer));
        let issuer = issuer.and_then(|it| Self::parse(it.der).ok());
        let intermediate = issuer.map(|it| Box::new(Certificate { is_intermediate: true, ..it }));
        Ok(Certificate { intermediate, ..Self::parse(der)? })
    }

    pub(super) fn of(it: &X509Certificate<'_>) -> Result<Self, CertificateError> {
        let names = it.subject_alternative_name().map_err(CertificateError::MalformedNames)?;
        let names = names.map_or(&[][..], |names| &names.value.general_names[..]);
        let part =
            it.subject().iter().filter_map(|part| part.iter().find(|it| *it.attr_type() == COMMON_NAME));
        Ok(Certificate {
            subject: rfc2253(it.subject()),
            not_after: it.validity().not_after.timestamp(),
            not_before: it.validity().not_before.timestamp(),
            alternative_names: names.iter().map(ToString::to_string).collect(),
            common_name: part.last().and_then(|name| text_of(name.attr_value())),
            public_key: it.public_key().raw.to_vec(),
            is_version_1: it.version().0 == 0,
            is_intermediate: false,
            intermediate: None,
        })
    }

    /// This certificate, and the intermediate authority that its key store has for it.
    pub fn chain(&self) -> impl Iterator<Item = &Certificate> {
        std::iter::once(self).chain(self.intermediate.as_deref())
    }

    /// The certificate of [`Certificate::chain`] that expires first.
    pub fn first_to_expire(&self) -> &Certificate {
        self.chain().min_by_key(|it| it.not_after).unwrap_or(self)
    }

    /// The end of the validity period as a readable date.
    pub fn expiry(&self) -> String {
        date(self.not_after)
    }

    /// Says why peers refuse the certificate at `now`, in seconds since 1970, if it or its intermediate authority has
    /// expired or is not valid yet.
    pub fn date_problem(&self, now: i64) -> Option<String> {
        self.chain().find_map(|it| it.check_validity(now).err()).map(|error| error.to_string())
    }

    /// Checks that the certificate is valid at `now`, in seconds since 1970.
    pub(super) fn check_validity(&self, now: i64) -> Result<(), CertificateError> {
        match now {
            _ if now > self.not_after => {
                Err(CertificateError::Expired { subject: self.subject.clone(), not_after: self.not_after })
            }
            _ if now < self.not_before => Err(CertificateError::NotYetValid {
                subject: self.subject.clone(),
                not_before: self.not_before,
            }),
            _ => Ok(()),
        }
    }
}

pub(super) fn date(seconds: i64) -> String {
    ASN1Time::from_timestamp(seconds)
        .map_or_else(|_| seconds.to_string(), |time| time.to_datetime().date().to_string())
}

pub(super) fn rfc2253(name: &X509Name<'_>) -> String {
    let mut parts: Vec<_> =
        name.iter().map(|part| part.iter().map(attribute).collect::<Vec<_>>().join("+")).collect();
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let oid = attribute.attr_type().to_id_string();
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    let mut out = format!("{}=", keyword.unwrap_or(&oid));
    let Some(text) = keyword.and_then(|_| text_of(attribute.attr_value())) else {
        out.push('#');
        for byte in attribute.attr_value().to_der_vec().unwrap_or_default() {
            let _ = write!(out, "{byte:02x}");
        }
        return out;
    };
    let blanks = [' ', '\r'];
    let inner = text.len() - text.trim_start_matches(blanks).len()..text.trim_end_matches(blanks).len();
    for (position, c) in text.char_indices() {
        match c {
            '\0' => out.push_str("\\00"),
            _ if ",=+<>#;\"\\".contains(c) || !inner.contains(&position) => out.extend(['\\', c]),
            _ => out.push(c),
        }
    }
    out
}

/// The text of an attribute value. Returns `None` for other types and for invalid text, which are shown in
/// hex so that no two names look alike.
fn text_of(value: &Any<'_>) -> Option<String> {
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::GeneralString => {
            String::from_utf8(value.data.to_vec()).ok()
        }
        Tag::TeletexString => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => match value.data.as_chunks() {
            (units, []) => {
                char::decode_utf16(units.iter().copied().map(u16::from_be_bytes)).map(Result::ok).collect()
            }
            _ => None,
        },
        _ => None,
    }
}
