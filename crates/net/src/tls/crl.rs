//! Certificate revocation lists (RFC 5280, section 5), from `ssl.crl.location`. Input is untrusted.
//!
//! As with the JDK's revocation checks, a certificate whose issuer has no current CRL is refused.

use std::ops::Range;
use std::sync::OnceLock;

use x509_parser::prelude::{ASN1Time, FromDer, X509Extension, X509Name};

use super::certificate::{date, rfc2253};
use super::der::{CONTEXT, INTEGER, Outline, SEQUENCE, Signed, Value, Values};
use super::error::Refusal;
use super::link::{Link, extension, id};
use super::stores::StoreError;
use super::{names, signatures};

/// The JDK's tolerance for the dates of a CRL.
const CLOCK_SKEW_SECONDS: i64 = 15 * 60;
const DELTA_OID: &[u8] = b"\x55\x1d\x1b";
const SCOPE_OID: &[u8] = b"\x55\x1d\x1c";

/// The loaded revocation lists, of which there is at least one.
#[derive(Debug)]
pub(super) struct Crls(Vec<Crl>);

#[derive(Debug)]
struct Crl {
    der: Vec<u8>,
    issuer: Range<usize>,
    /// When the list was issued, in seconds since 1970.
    this_update: i64,
    next_update: i64,
    /// The positions of the revoked serial numbers in the CRL's DER bytes, sorted by serial number.
    serials: Vec<usize>,
    scope: Scope,
    /// The public key that this CRL's signature was already verified with. Remembering it saves hashing the CRL in each
    /// handshake.
    signer: OnceLock<Vec<u8>>,
}

/// The extension issuingDistributionPoint, which restricts a list to some of its issuer's certificates.
#[derive(Debug, Default)]
struct Scope {
    /// The distribution point, as encoded GeneralNames.
    point: Option<Vec<u8>>,
    only_leaves: bool,
    only_authorities: bool,
}

impl Crls {
    pub(super) fn parse(lists: Vec<Vec<u8>>) -> Result<Self, StoreError> {
        if lists.is_empty() {
            return Err(StoreError::NoCrl);
        }
        let parse =
            |(index, der)| Crl::parse(der).map_err(|error| StoreError::Crl { number: index + 1, error });
        lists.into_iter().enumerate().map(parse).collect::<Result<_, _>>().map(Crls)
    }

    /// The total size of the DER-encoded revocation lists, in bytes.
    pub(super) fn encoded_bytes(&self) -> usize {
        self.0.iter().map(|crl| crl.der.len()).sum()
    }

    fn of_issuer<'a>(&'a self, issuer: Value<'a>) -> impl Iterator<Item = &'a Crl> {
        self.0.iter().filter(move |crl| crl.issuer().is_some_and(|it| names::is_same(it, issuer)))
    }

    /// Checks that a certificate authority has signed a CRL that is current at `now`. The error text is the end of a
    /// sentence whose subject is that authority.
    pub(super) fn check_authority(&self, authority: Outline<'_>, now: i64) -> Result<(), &'static str> {
        let mut signed =
            self.of_issuer(authority.subject).filter(|crl| crl.is_signed_by(authority)).peekable();
        if self.of_issuer(authority.subject).next().is_none() {
            Err("has no CRL")
        } else if signed.peek().is_none() {
            Err("has only CRLs that another key signed")
        } else if !signed.any(|crl| crl.is_current(now) && now <= crl.next_update) {
            Err("has no current CRL")
        } else {
            Ok(())
        }
    }

    /// Names an issuer whose lists have all expired at `now`, in seconds since 1970.
    pub(super) fn expired(&self, now: i64) -> Option<String> {
        let mut expired = self.0.iter().filter(|crl| crl.next_update < now);
        expired.find_map(|crl| {
            let issuer =
                crl.issuer().filter(|it| self.of_issuer(*it).all(|other| other.next_update < now))?;
            let name = X509Name::from_der(issuer.encoded).map(|(_, name)| rfc2253(&name)).unwrap_or_default();
            let when = date(crl.next_update);
            Some(format!(
                "the CRL of {name:?} expired on {when}; replace it, or its certificates are refused"
            ))
        })
    }

    /// Refuses a certificate that is on any list signed by its issuer, whatever the list's dates and scope.
    /// If `issuer` is unknown, a matching issuer name is enough.
    pub(super) fn check_not_listed<'a>(
        &self,
        link: &Link<'_>,
        issuer: impl Fn() -> Option<Outline<'a>>,
    ) -> Result<(), Refusal> {
        let mut lists = self.of_issuer(link.outline.issuer).filter(|crl| crl.lists(link.outline.serial));
        if lists.any(|crl| issuer().is_none_or(|it| crl.is_signed_by(it))) {
            return Err(
                link.refuse(format_args!("is revoked (serial number {})", link.x509.raw_serial_as_string()))
            );
        }
        Ok(())
    }

    /// Checks every certificate of a path for revocation. `links` begins with the trusted authority, which
    /// needs no list. `now` is in seconds since 1970.
    pub(super) fn check_path(&self, links: &[Link<'_>], now: i64) -> Result<(), Refusal> {
        for (issuer, link) in links.iter().zip(links.iter().skip(1)) {
            self.check_not_listed(link, || Some(issuer.outline))?;
        }
        for (index, (issuer, link)) in links.iter().zip(links.iter().skip(1)).enumerate() {
            let lists = self.of_issuer(link.outline.issuer);
            let mut lists =
                lists.filter(|crl| crl.scope.covers(link) && crl.is_signed_by(issuer.outline)).peekable();
            let cause = if index > 0 && extension!(issuer, KeyUsage).is_some_and(|it| !it.crl_sign()) {
                "may not sign CRLs (its key usage lacks cRLSign)"
            } else if lists.peek().is_none() {
                "has signed no CRL for it in ssl.crl.location"
            } else if !lists.any(|crl| crl.is_current(now)) {
                "has no current CRL in ssl.crl.location"
            } else {
                continue;
            };
            let issuer = &issuer.summary.subject;
            return Err(
                link.refuse(format_args!("cannot be checked for revocation: its issuer {issuer:?} {cause}"))
            );
        }
        Ok(())
    }
}

/// Why a CRL cannot be used. The message is the end of a sentence whose subject is the CRL.
#[derive(Debug, thiserror::Error)]
pub(super) enum CrlError {
    #[error("is malformed")]
    Malformed,
    #[error("has no nextUpdate")]
    NoNextUpdate,
    #[error(transparent)]
    Algorithm(#[from] signatures::Unsupported),
    #[error("is a delta CRL, which is not supported; use complete ones")]
    Delta,
    #[error("is indirect or covers only some reasons, which is not supported")]
    Partial,
    #[error("has the critical extension {0}, which is not supported")]
    CriticalExtension(String),
}

impl Crl {
    fn parse(der: Vec<u8>) -> Result<Self, CrlError> {
        let signed = Signed::parse(&der).ok_or(CrlError::Malformed)?;
        let mut fields = Values(signed.body.content);
        let _version = fields.tagged(INTEGER);
        fields.tagged(SEQUENCE).filter(|it| it.content == signed.algorithm).ok_or(CrlError::Malformed)?;
        let issuer = fields.tagged(SEQUENCE).ok_or(CrlError::Malformed)?.position_in(&der);
        let mut time = || Some(ASN1Time::from_der(fields.next()?.encoded).ok()?.1.timestamp());
        let (this_update, next_update) =
            (time().ok_or(CrlError::Malformed)?, time().ok_or(CrlError::NoNextUpdate)?);
        signatures::check_algorithm(&signed)?;
        let entries = Values(fields.tagged(SEQUENCE).map_or(&[][..], |it| it.content))
            .checked()
            .ok_or(CrlError::Malformed)?;
        let serials =
            entries.map(|entry| Some(Values(entry.content).tagged(INTEGER)?.position_in(&der).start));
        let mut serials: Vec<_> = serials.collect::<Option<_>>().ok_or(CrlError::Malformed)?;
        serials.sort_unstable_by_key(|start| serial_at(&der, *start));
        let extensions =
            fields.tagged(CONTEXT).map_or(Some(Values(&[])), |it| Values::of_sequence(it.content));
        let mut scope = Scope::default();
        for extension in fields.end().and(extensions).and_then(Values::checked).ok_or(CrlError::Malformed)? {
            let (_, extension) =
                X509Extension::from_der(extension.encoded).map_err(|_| CrlError::Malformed)?;
            match extension.oid.as_bytes() {
                DELTA_OID => {
                    return Err(CrlError::Delta);
                }
                SCOPE_OID => {
                    scope = Scope::parse(extension.value).ok_or(CrlError::Partial)?;
                }
                _ if extension.critical => {
                    return Err(CrlError::CriticalExtension(extension.oid.to_string()));
                }
                _ => {}
            }
        }
        Ok(Crl { der, issuer, this_update, next_update, serials, scope, signer: OnceLock::new() })
    }

    fn issuer(&self) -> Option<Value<'_>> {
        Values(&self.der[self.issuer.clone()]).next()
    }

    fn lists(&self, serial: &[u8]) -> bool {
        self.serials.binary_search_by_key(&without_padding(serial), |at| serial_at(&self.der, *at)).is_ok()
    }

    fn is_current(&self, now: i64) -> bool {
        (self.this_update - CLOCK_SKEW_SECONDS..=self.next_update + CLOCK_SKEW_SECONDS).contains(&now)
    }

    fn is_signed_by(&self, issuer: Outline<'_>) -> bool {
        let key = issuer.key;
        if self.signer.get().is_none()
            && Signed::parse(&self.der).is_some_and(|it| signatures::verify(key, &it))
        {
            self.signer.get_or_init(|| key.bits.to_vec());
        }
        self.signer.get().is_some_and(|signer| signer == key.bits)
    }
}

fn serial_at(der: &[u8], start: usize) -> &[u8] {
    Values(&der[start..]).next().map_or(&[], |it| without_padding(it.content))
}

fn without_padding(serial: &[u8]) -> &[u8] {
    &serial[serial.iter().take_while(|byte| **byte == 0).count()..]
}

/// Reads the name of a CRL distribution point. The result is `None` if the name is absent, and empty if it is not a full
/// name.
fn full_name<'a>(fields: &mut Values<'a>) -> Option<&'a [u8]> {
    let name = fields.tagged(CONTEXT)?;
    Some(Values(name.content).tagged(CONTEXT).map_or(&[], |it| it.content))
}

impl Scope {
    fn parse(extension: &[u8]) -> Option<Self> {
        let mut fields = Values::of_sequence(extension)?;
        let point = full_name(&mut fields).map(<[u8]>::to_vec);
        let mut flag = |number: u8| fields.tagged(0x80 + number).is_some_and(|it| it.content != [0]);
        let (only_leaves, only_authorities) = (flag(1), flag(2));
        let is_supported = !flag(4) && !flag(5);
        fields.end().filter(|()| is_supported).map(|()| Scope { point, only_leaves, only_authorities })
    }

    fn covers(&self, link: &Link<'_>) -> bool {
        let names_this_list = |point: Value<'_>| {
            let mut fields = Values(point.content);
            let names = Values(full_name(&mut fields).unwrap_or_default());
            // Ignore a certificate's CRL distribution point if it names reasons or another issuer, because it does not
            // promise a complete list.
            fields.end().is_some()
                && self
                    .point
                    .as_deref()
                    .is_none_or(|own| Values(own).any(|name| { names }.any(|it| it == name)))
        };
        let is_named = match link.find(id::DISTRIBUTION_POINTS) {
            Some(points) => Values::of_sequence(points.value).is_some_and(|mut it| it.any(names_this_list)),
            None => self.point.is_none(),
        };
        is_named && !if link.is_ca() { self.only_leaves } else { self.only_authorities }
    }
}
