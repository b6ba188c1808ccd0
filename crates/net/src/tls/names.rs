//! Compares the names in certificates as the JDK does: issuers, name constraints and host names. Input is untrusted.
//!
//! Where the JDK's result depends on Unicode normalization or on its URI parser, the result here is `in_doubt`, which
//! callers choose so that the certificate is refused.

use std::net::{IpAddr, Ipv6Addr};

use rustls::pki_types::ServerName;

use super::der::{CONTEXT, SEQUENCE, Value, Values};

/// The DER tags of the kinds of X.509 GeneralName.
const EMAIL: u8 = 0x81;
const DNS: u8 = 0x82;
const DIRECTORY: u8 = 0xa4;
const URI: u8 = 0x86;
const IP: u8 = 0x87;

const UTF8_STRING: u8 = 0x0c;
const PRINTABLE_STRING: u8 = 0x13;
const EMAIL_ADDRESS_OID: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x09\x01";
const UID_OID: &[u8] = b"\x09\x92\x26\x89\x93\xf2\x2c\x64\x01\x01";
const DC_OID: &[u8] = b"\x09\x92\x26\x89\x93\xf2\x2c\x64\x01\x19";
/// The maximum number of attributes in one part of a name, because comparing two sets of them takes quadratic
/// time.
const MAX_ATTRIBUTES_PER_PART: usize = 8;
/// The longest text that is normalized for comparison. Longer text must be identical, because a peer's name
/// is compared with every name in the trust store.
const MAX_TEXT_BYTES: usize = 256;
/// The maximum number of comparisons of a name with a name constraint in one handshake.
const MAX_COMPARISONS: usize = 250_000;

/// Why a certificate's names fail an authority's name constraints. The message is the end of a sentence whose subject is the
/// certificate.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConstraintError {
    #[error("is subject to name constraints that are malformed or have a distance")]
    Malformed,
    #[error("needs more than {MAX_COMPARISONS} comparisons with name constraints")]
    TooManyComparisons,
    #[error("violates an authority's name constraints with {0}")]
    Violated(String),
}

/// Whether two distinguished names are equal.
pub(super) fn is_same(a: Value<'_>, b: Value<'_>) -> bool {
    a == b || after_prefix(a.content, b.content, false).is_some_and(|rest| rest.end().is_some())
}

/// If a distinguished name begins with the parts of `prefix`, returns its remaining parts.
fn after_prefix<'a>(name: &'a [u8], prefix: &[u8], in_doubt: bool) -> Option<Values<'a>> {
    let (mut name, mut prefix) = (Values(name), Values(prefix));
    for expected in prefix.by_ref() {
        name.next().filter(|part| is_same_part(*part, expected, in_doubt))?;
    }
    prefix.end().map(|()| name)
}

fn is_same_part(a: Value<'_>, b: Value<'_>, in_doubt: bool) -> bool {
    let (ours, theirs) = (Values(a.content), Values(b.content));
    let has_all = |mut these: Values<'_>, those: Values<'_>| {
        these.all(|one| { those }.any(|other| is_same_attribute(one, other, in_doubt)))
    };
    match ours.take(MAX_ATTRIBUTES_PER_PART + 1).count() {
        _ if a == b => true,
        count if count == 0 || count > MAX_ATTRIBUTES_PER_PART => in_doubt,
        count => theirs.take(count + 1).count() == count && has_all(ours, theirs) && has_all(theirs, ours),
    }
}

/// Splits an attribute of an X.500 distinguished name into its type and its value.
fn attribute(attribute: Value<'_>) -> Option<(&[u8], Value<'_>)> {
    let mut fields = Values(attribute.content);
    Some((fields.next()?.content, fields.next()?))
}

/// Whether two attributes are equal. Case and repeated spaces are ignored in the text of an attribute that
/// has a keyword in RFC 2253.
fn is_same_attribute(a: Value<'_>, b: Value<'_>, in_doubt: bool) -> bool {
    fn words(text: &[u8]) -> impl Iterator<Item = u8> {
        let words = text.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
        words.flat_map(|word| word.iter().map(u8::to_ascii_lowercase).chain(*b" "))
    }
    let (Some((kind, a)), Some((other_kind, b))) = (attribute(a), attribute(b)) else { return in_doubt };
    let is_text = matches!(kind, [0x55, 0x04, 3 | 6..=11] | UID_OID | DC_OID)
        && [a, b].iter().all(|it| matches!(it.tag, UTF8_STRING | PRINTABLE_STRING));
    if kind != other_kind || !is_text || a == b {
        return kind == other_kind && a == b;
    }
    let is_plain = |it: Value<'_>| it.content.iter().all(|byte| matches!(byte, b' '..=b'~'));
    match a.content.len().max(b.content.len()) {
        ..=MAX_TEXT_BYTES => {
            words(a.content).eq(words(b.content)) || in_doubt && !(is_plain(a) && is_plain(b))
        }
        _ => in_doubt,
    }
}

/// The names of a certificate.
#[derive(Debug, Clone, Copy)]
pub(super) struct Names<'a> {
    pub(super) subject: Value<'a>,
    /// The certificate's subject alternative names, or `None` if it has no subjectAltName extension.
    pub(super) alternatives: Option<Values<'a>>,
    pub(super) common_name: Option<&'a str>,
}

impl<'a> Names<'a> {
    fn alternatives_of(&self, tag: u8) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.alternatives.into_iter().flatten().filter(move |it| it.tag == tag).map(|it| it.content)
    }

    /// The certificate's DNS names, or its common name if it has none.
    fn hosts(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let fallback = self.common_name.filter(|_| self.alternatives_of(DNS).next().is_none());
        self.alternatives_of(DNS).chain(fallback.map(str::as_bytes))
    }

    /// Checks that the certificate is valid for `host`. The error lists the names that it is valid for.
    pub(super) fn check_host(&self, host: &ServerName<'_>) -> Result<(), Vec<String>> {
        let is_valid = match host {
            ServerName::DnsName(host) => {
                self.hosts().any(|name| matches_host(name, host.as_ref().trim_end_matches('.').as_bytes()))
            }
            ServerName::IpAddress(host) => {
                self.alternatives_of(IP).any(|it| address(it) == Some(IpAddr::from(*host)))
            }
            _ => false,
        };
        let hosts = self.hosts().map(|name| show(DNS, name));
        if is_valid {
            Ok(())
        } else {
            Err(hosts.chain(self.alternatives_of(IP).map(|it| show(IP, it))).collect())
        }
    }

    /// Checks a certificate's names against the value of a nameConstraints extension. If `is_implied` is set, the subject's
    /// common name and email addresses stand in for missing alternative names. `comparisons` counts the pairs of a name and
    /// a constraint over the whole TLS handshake.
    pub(super) fn check_constraints(
        &self,
        constraints: &[u8],
        is_implied: bool,
        comparisons: &mut usize,
    ) -> Result<(), ConstraintError> {
        let (permitted, excluded) = subtrees(constraints).ok_or(ConstraintError::Malformed)?;
        let address = self.common_name.and_then(address_literal).map(|address| match address {
            IpAddr::V4(it) => it.octets().to_vec(),
            IpAddr::V6(it) => it.octets().to_vec(),
        });
        let mut names: Vec<_> =
            self.alternatives.into_iter().flatten().map(|it| (it.tag, it.content)).collect();
        if is_implied {
            let common_name = self.common_name.unwrap_or_default();
            let implied = match &address {
                // A common name that is a bare number is not checked against name constraints: the JDK takes it for an IP
                // address, fails to convert it, and so checks nothing.
                Some(_) if !common_name.contains(['.', ':']) => None,
                Some(address) => Some((IP, &address[..])),
                None => is_host_name(common_name).then_some((DNS, common_name.as_bytes())),
            };
            names.extend(implied.filter(|(tag, _)| self.alternatives_of(*tag).next().is_none()));
            let attributes = Values(self.subject.content).flat_map(|part| Values(part.content));
            let emails = attributes.filter_map(attribute).filter(|(kind, _)| *kind == EMAIL_ADDRESS_OID);
            names.extend(emails.filter(|_| self.alternatives.is_none()).map(|(_, it)| (EMAIL, it.content)));
        }
        if !self.subject.content.is_empty() {
            names.push((DIRECTORY, self.subject.encoded));
        }
        *comparisons =
            comparisons.saturating_add(names.len().saturating_mul(permitted.len() + excluded.len()));
        if *comparisons > MAX_COMPARISONS {
            return Err(ConstraintError::TooManyComparisons);
        }
        for (tag, name) in names {
            let mut permitted = permitted.iter().filter(|base| base.tag == tag).peekable();
            let is_permitted =
                permitted.peek().is_none() || permitted.any(|base| is_within(name, *base, false));
            if !is_permitted || excluded.iter().any(|base| base.tag == tag && is_within(name, *base, true)) {
                return Err(ConstraintError::Violated(show(tag, name)));
            }
        }
        Ok(())
    }
}

/// Parses a nameConstraints extension into its permitted and its excluded names.
fn subtrees(constraints: &[u8]) -> Option<(Vec<Value<'_>>, Vec<Value<'_>>)> {
    let mut lists = Values::of_sequence(constraints)?;
    let mut bases = |tag| -> Option<Vec<_>> {
        let subtrees = Values(lists.tagged(tag).map_or(&[][..], |list| list.content)).checked()?;
        subtrees
            .map(|subtree| {
                let mut fields = Values(subtree.content);
                // Accept an explicit `minimum` of 0 in a name constraint, because some authorities encode it although it is
                // the default.
                fields.next().filter(|_| matches!(fields.0, [] | [0x80, 1, 0]))
            })
            .collect()
    };
    let both = (bases(CONTEXT)?, bases(CONTEXT + 1)?);
    lists.end().map(|()| both)
}

/// Whether a name is in the subtree of `base`, which has the same type (RFC 5280, section 4.2.1.10).
fn is_within(name: &[u8], Value { tag, content: base, .. }: Value<'_>, in_doubt: bool) -> bool {
    let is_domain = base.starts_with(b".");
    let fits = |name: &[u8], separator: Option<u8>| match before_suffix(name, base) {
        Some([]) => true,
        Some([.., last]) => is_domain || Some(*last) == separator,
        None => false,
    };
    match tag {
        DNS | EMAIL | URI if base.is_empty() => in_doubt,
        DNS => fits(name, Some(b'.')) || in_doubt && name.contains(&b'*') && may_match(name, base),
        EMAIL => fits(name, Some(b'@').filter(|at| !base.contains(at))),
        URI => host_of_uri(name).map_or(in_doubt, |host| fits(host.as_bytes(), None)),
        IP => {
            let (network, mask) = base.split_at(base.len() / 2);
            base.len() == 2 * name.len()
                && name.iter().zip(mask).map(|(byte, mask)| byte & mask).eq(network.iter().copied())
        }
        DIRECTORY => match (Values(name).tagged(SEQUENCE), Values(base).tagged(SEQUENCE)) {
            (Some(name), Some(base)) => after_prefix(name.content, base.content, in_doubt).is_some(),
            _ => in_doubt,
        },
        _ => in_doubt,
    }
}

/// Returns the text before `suffix`, if the text ends with it, ignoring case.
fn before_suffix<'a>(name: &'a [u8], suffix: &[u8]) -> Option<&'a [u8]> {
    let (before, end) = name.split_at(name.len().checked_sub(suffix.len())?);
    end.eq_ignore_ascii_case(suffix).then_some(before)
}

fn labels(name: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    name.split(|byte| *byte == b'.')
}

/// Whether a certificate's DNS name, which may have wildcards, could match a host in the domain `base` or one of its
/// subdomains.
fn may_match(name: &[u8], base: &[u8]) -> bool {
    let mut pairs = labels(name).rev().zip(labels(base).rev());
    labels(name).count() >= labels(base).count()
        && pairs.all(|(label, other)| label.contains(&b'*') || label.eq_ignore_ascii_case(other))
}

/// Whether a certificate's name matches `host`. One wildcard is allowed, in the first of at least three
/// labels.
fn matches_host(name: &[u8], host: &[u8]) -> bool {
    let Some(star) = name.iter().position(|byte| *byte == b'*') else {
        return name.eq_ignore_ascii_case(host);
    };
    let (prefix, suffix) = (&name[..star], &name[star + 1..]);
    labels(suffix).count() >= 3
        && before_suffix(host, suffix).is_some_and(|start| {
            !start.contains(&b'.') && start.get(..star).is_some_and(|it| it.eq_ignore_ascii_case(prefix))
        })
}

fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-*".contains(byte);
    labels(name.as_bytes()).all(|label| !label.is_empty() && label.iter().all(is_allowed))
}

fn host_of_uri(uri: &[u8]) -> Option<&str> {
    let authority = std::str::from_utf8(uri).ok()?.split_once(':')?.1.strip_prefix("//")?;
    let authority = authority.split(['/', '?', '#']).next()?;
    let host = authority.split_once('@').map_or(authority, |(_, host)| host).split(':').next()?;
    is_host_name(host).then_some(host)
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let version_4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    version_4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Parses a certificate's common name as an IP address, as the JDK does. Numbers may have leading zeros, which do not make
/// an IPv4 number octal.
fn address_literal(text: &str) -> Option<IpAddr> {
    if text.contains(':') {
        let without_zone = text.split('%').next()?;
        let numbers = without_zone.split_inclusive([':', '.']).map(|mut number| {
            while matches!(number.as_bytes(), [b'0', next, ..] if next.is_ascii_hexdigit()) {
                number = &number[1..];
            }
            number
        });
        return numbers.collect::<String>().parse::<Ipv6Addr>().ok().map(|it| it.to_canonical());
    }
    if text.len() > "255.255.255.255".len() || !text.bytes().all(|it| it.is_ascii_digit() || it == b'.') {
        return None;
    }
    // An IPv4 address may have fewer than four numbers, and the last one then fills the remaining bytes: 11.1 is 11.0.0.1.
    let mut numbers = text.split('.');
    let mut octets = numbers.next_back()?.parse::<u32>().ok()?.to_be_bytes();
    for (index, number) in numbers.enumerate() {
        let octet = octets[..3].get_mut(index).filter(|it| **it == 0)?;
        *octet = number.parse().ok()?;
    }
    Some(octets.into())
}

/// Formats a certificate's name for an error message.
fn show(tag: u8, name: &[u8]) -> String {
    match (tag, address(name)) {
        (IP, Some(address)) => address.to_string(),
        (DNS | EMAIL | URI, _) => format!("{:?}", String::from_utf8_lossy(name)),
        (DIRECTORY, _) => "its distinguished name".to_owned(),
        _ => "an alternative name of a type that cannot be compared".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tagged(tag: u8, content: &[u8]) -> Vec<u8> {
        [&[tag, 0x82][..], &(content.len() as u16).to_be_bytes(), content].concat()
    }

    /// One part of a distinguished name, with `count` common names.
    fn part(text: &str, count: usize) -> Vec<u8> {
        let fields = [&b"\x06\x03\x55\x04\x03"[..], &tagged(UTF8_STRING, text.as_bytes())].concat();
        tagged(0x31, &tagged(SEQUENCE, &fields).repeat(count))
    }

    #[test]
    fn names_beyond_the_limits_are_in_doubt_unless_they_are_identical() {
        let results =
            |a: &[u8], b: &[u8]| [false, true].map(|in_doubt| after_prefix(a, b, in_doubt).is_some());
        for (bytes, count, is_within_limits) in [
            (MAX_TEXT_BYTES, MAX_ATTRIBUTES_PER_PART, true),
            (MAX_TEXT_BYTES + 1, 1, false),
            (1, MAX_ATTRIBUTES_PER_PART + 1, false),
        ] {
            let [lower, upper, other] = ["a", "A", "b"].map(|letter| part(&letter.repeat(bytes), count));
            assert_eq!(results(&lower, &lower), [true, true]);
            assert_eq!(results(&lower, &upper), [is_within_limits, true]);
            assert_eq!(results(&lower, &other), [false, !is_within_limits]);
        }
    }
}
