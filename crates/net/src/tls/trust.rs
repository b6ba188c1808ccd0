//! A trust store, and its verdict on a peer's chain.
//!
//! Invariant: every entry is trusted as itself, and only an authority's entry can vouch for another certificate.
//!
//! Startup warns of an entry whose key cannot be used, an authority without `keyCertSign` or of version 1, and
//! an expired certificate that is not an authority.

use std::ops::Range;

use rustls::DistinguishedName;
use rustls::pki_types::CertificateDer;

use super::crl::Crls;
use super::der::{Outline, Value, Values};
use super::error::Refusal;
use super::link::{Link, Role};
use super::stores::{Certificates, StoreError};
use super::{names, path, signatures};

/// The longest accepted chain, as in the JDK. It bounds memory, because a session keeps its peer's chain.
const MAX_CHAIN_LENGTH: usize = 10;
/// The maximum size of the list of authorities sent to clients. Java clients refuse a larger one; without a
/// list they offer any certificate.
const MAX_HINT_BYTES: usize = 24 * 1024;
/// The maximum number of warnings about a trust store's certificates. Without a limit, a bundle of public authorities would
/// fill the log.
const MAX_WARNINGS: usize = 10;

#[derive(Debug)]
struct Entry {
    der: CertificateDer<'static>,
    /// The byte range of the certificate's subject in `der`.
    subject: Range<usize>,
}

#[derive(Debug)]
pub(super) struct Trust {
    entries: Vec<Entry>,
    crls: Option<Crls>,
}

impl Trust {
    pub(super) fn new(certificates: Certificates, crls: Option<Crls>) -> Result<Self, StoreError> {
        // Skip a certificate that cannot be parsed, because bundles of public authorities contain a few.
        let entry = |der: CertificateDer<'static>| {
            let subject = Link::parse(Outline::parse(&der)?).ok()?.outline.subject.position_in(&der);
            Some(Entry { der, subject })
        };
        let entries: Vec<_> = certificates.into_iter().filter_map(entry).collect();
        if entries.is_empty() {
            return Err(StoreError::NoValidCertificate);
        }
        Ok(Trust { entries, crls })
    }

    pub(super) fn crls(&self) -> Option<&Crls> {
        self.crls.as_ref()
    }

    /// Returns the trusted certificates whose subject is `name`.
    pub(super) fn named(&self, name: Value<'_>) -> impl Iterator<Item = Outline<'_>> {
        let has_name = move |entry: &&Entry| {
            Values(&entry.der[entry.subject.clone()]).next().is_some_and(|it| names::is_same(it, name))
        };
        self.entries.iter().filter(has_name).filter_map(|entry| Outline::parse(&entry.der))
    }

    /// The subjects of the trusted authorities, which a server sends so that a client can choose its certificate.
    pub(super) fn hints(&self) -> Vec<DistinguishedName> {
        let subjects = self.entries.iter().map(|entry| &entry.der[entry.subject.clone()]);
        if subjects.clone().map(|it| it.len() + 2).sum::<usize>() > MAX_HINT_BYTES {
            return Vec::new();
        }
        subjects.map(|it| it.to_vec().into()).collect()
    }

    /// Why the CRLs lock out the clients of some authority. `now` is in seconds since 1970.
    pub(super) fn crl_problem(&self, now: i64) -> Option<String> {
        self.crls()?.expired(now).or_else(|| {
            let mut links = self.entries.iter().filter_map(|it| Link::parse(Outline::parse(&it.der)?).ok());
            links.find_map(|link| self.lacks_crl(&link, now))
        })
    }

    /// Returns a warning if the trusted certificate `entry` can issue certificates but has not signed a current CRL.
    fn lacks_crl(&self, entry: &Link<'_>, now: i64) -> Option<String> {
        path::check_anchor(entry).ok()?;
        signatures::check_key(entry.outline.key).ok()?;
        let (subject, what) =
            (&entry.summary.subject, self.crls()?.check_authority(entry.outline, now).err()?);
        Some(format!(
            "the certificate {subject:?} {what} in ssl.crl.location, so the certificates that it issued are refused"
        ))
    }

    /// Fails if the trust store's certificate `entry` is listed in its issuer's certificate revocation list.
    pub(super) fn check_not_listed(&self, entry: &Link<'_>) -> Result<(), Refusal> {
        let issuer =
            || self.named(entry.outline.issuer).find(|it| signatures::verify(it.key, &entry.outline.signed));
        self.crls().map_or(Ok(()), |crls| crls.check_not_listed(entry, issuer))
    }

    /// Warnings about the trust store's entries that will not work as the operator may expect. `now` is in seconds since
    /// 1970.
    pub(super) fn warnings(&self, now: i64) -> Vec<String> {
        let warning = |entry: &Entry| {
            let link = Link::parse(Outline::parse(&entry.der)?).ok()?;
            let (subject, is_authority) = (&link.summary.subject, path::check_anchor(&link));
            let lacks_crl = self.lacks_crl(&link, now);
            let what = match (signatures::check_key(link.outline.key), is_authority) {
                (Err(what), _) => format!("cannot be used: it {what}"),
                (_, Err(what)) if link.is_ca() => what.to_owned(),
                (_, Err(_)) => return link.summary.check_validity(now).err().map(|error| error.to_string()),
                _ if lacks_crl.is_some() => return lacks_crl,
                _ if !link.is_version_3() => {
                    "is self-signed X.509 version 1, so its key can issue certificates for any name, as in Kafka"
                        .to_owned()
                }
                _ => return None,
            };
            Some(format!("the certificate {subject:?} {what}"))
        };
        let mut all = self.entries.iter().filter_map(warning);
        let mut warnings: Vec<_> = all.by_ref().take(MAX_WARNINGS).collect();
        if let more @ 1.. = all.count() {
            warnings.push(format!("{more} more certificates have warnings"));
        }
        warnings
    }

    /// Returns the parsed `leaf` if it is trusted. `now` is in seconds since 1970. Input is untrusted.
    pub(super) fn verify<'a>(
        &self,
        leaf: &'a [u8],
        others: &'a [CertificateDer<'_>],
        role: Role,
        now: i64,
    ) -> Result<Link<'a>, Refusal> {
        if others.len() >= MAX_CHAIN_LENGTH {
            return Err(Refusal::Because(format!("the peer sent more than {MAX_CHAIN_LENGTH} certificates")));
        }
        let chain = std::iter::once(leaf).chain(others.iter().map(|it| &it[..])).map(Outline::parse);
        let chain: Vec<_> = chain.collect::<Option<_>>().ok_or_else(Refusal::malformed)?;
        let is_pinned = self.entries.iter().any(|entry| *entry.der == *leaf);
        if !is_pinned {
            path::validate(self, &chain, role, now)?;
        }
        let link = Link::parse(chain[0])?;
        signatures::check_key(link.outline.key).map_err(|what| link.refuse(what))?;
        if is_pinned {
            link.check_validity(now, true)?;
            self.check_not_listed(&link)?;
        }
        Ok(link)
    }
}
