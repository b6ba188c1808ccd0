//! Finds and validates the path from a peer's certificate to a trusted authority (RFC 5280, section 6), as the JDK's
//! `PKIXValidator` does. Input is untrusted.
//!
//! Invariant: no path is accepted that the JDK refuses. `tests/jdk` compares the two and lists where this one is stricter.

use super::der::Outline;
use super::error::Refusal;
use super::link::{Link, Role, id};
use super::names::is_same;
use super::trust::Trust;
use super::{policies, signatures};

/// The JDK's limit on the number of intermediate certificates in a certification path that it has to search for.
const MAX_SEARCHED_INTERMEDIATES: usize = 5;
/// The maximum number of issuer candidates and signature checks that one chain may cost.
const MAX_STEPS: usize = 40;

/// Validates a peer's certificate chain whose first certificate is not itself in the trust store. `now` is in seconds since
/// 1970.
pub(super) fn validate(trust: &Trust, chain: &[Outline<'_>], role: Role, now: i64) -> Result<(), Refusal> {
    let ordered = ordered_path(trust, chain);
    let is_searched = ordered.is_none();
    let mut search =
        Search { trust, role, now, is_searched, steps: 0, comparisons: 0, refusal: Refusal::UnknownIssuer };
    let is_valid = match ordered {
        Some(path) => search.completes(path),
        None => chain.first().is_some_and(|leaf| search.extends(&mut vec![*leaf], chain)),
    };
    match search.refusal {
        _ if is_valid => Ok(()),
        _ if search.steps > MAX_STEPS => Err(Refusal::Because("it has too many possible issuers".to_owned())),
        refusal => Err(refusal),
    }
}

/// Returns the part of `chain` that leads to a trusted authority in the order in which the peer sent it, if there is one.
/// The JDK then tries no other path.
fn ordered_path<'a, 'b>(trust: &Trust, chain: &'a [Outline<'b>]) -> Option<&'a [Outline<'b>]> {
    for (index, (below, above)) in chain.iter().zip(chain.iter().skip(1)).enumerate() {
        if !is_same(below.issuer, above.subject) {
            return None;
        }
        if trust.named(above.subject).any(|it| it.key == above.key) {
            return Some(&chain[..=index]);
        }
    }
    trust.named(chain.last()?.issuer).next().map(|_| chain)
}

struct Search<'a> {
    trust: &'a Trust,
    role: Role,
    now: i64,
    is_searched: bool,
    steps: usize,
    /// The number of comparisons of names with name constraints so far.
    comparisons: usize,
    /// The first reason for refusing the certificate chain that is more specific than an unknown issuer.
    refusal: Refusal,
}

impl Search<'_> {
    fn step(&mut self) -> bool {
        self.steps += 1;
        self.steps <= MAX_STEPS
    }

    /// Whether the partial certification path `path` leads to a trusted authority, directly or through other certificates of
    /// `chain`.
    fn extends<'a>(&mut self, path: &mut Vec<Outline<'a>>, chain: &[Outline<'a>]) -> bool {
        if self.completes(path) {
            return true;
        }
        let Some(issuer) = path.last().map(|it| it.issuer) else { return false };
        for next in chain.iter().filter(|it| is_same(it.subject, issuer)) {
            if path.len() <= MAX_SEARCHED_INTERMEDIATES
                && path.iter().all(|it| it.der != next.der)
                && self.step()
            {
                path.push(*next);
                if self.extends(path, chain) {
                    return true;
                }
                path.pop();
            }
        }
        false
    }

    /// Whether the trust store has an issuer of the last certificate of `path` with which that certification path is valid.
    fn completes(&mut self, path: &[Outline<'_>]) -> bool {
        let (trust, Some(last)) = (self.trust, path.last()) else { return false };
        trust.named(last.issuer).any(|anchor| match self.check(anchor, path) {
            Ok(()) => true,
            Err(refusal) => {
                if self.refusal == Refusal::UnknownIssuer {
                    self.refusal = refusal;
                }
                false
            }
        })
    }

    fn check(&mut self, anchor: Outline<'_>, path: &[Outline<'_>]) -> Result<(), Refusal> {
        let mut links = vec![Link::parse(anchor)?];
        for certificate in path.iter().rev() {
            let issuer = &links[links.len() - 1];
            signatures::check_key(issuer.outline.key).map_err(|what| issuer.refuse(what))?;
            signatures::check_algorithm(&certificate.signed)
                .map_err(|what| issuer.refuse(format_args!("issued a certificate that {what}")))?;
            if !self.step() || !signatures::verify(issuer.outline.key, &certificate.signed) {
                return Err(Refusal::UnknownIssuer);
            }
            let is_authority = if links.len() == 1 { check_anchor(issuer) } else { issuer.check_authority() };
            is_authority.map_err(|what| {
                issuer.refuse(format_args!("signed a certificate of the chain, but {what}"))
            })?;
            links.push(Link::parse(*certificate)?);
        }
        check_lengths(&links[1..links.len() - 1])?;
        for (index, link) in links.iter().enumerate().skip(1) {
            let (issuer, is_leaf) = (&links[index - 1], index + 1 == links.len());
            link.check_extensions()?;
            link.check_validity(self.now, is_leaf)?;
            // Require a matching authority key identifier only for a path in the order sent. When the JDK searches for a
            // path, it uses the identifier only to order the candidates.
            if index == 1 && !self.is_searched && !link.identifies(issuer) {
                return Err(
                    link.refuse("names another certificate of its issuer in its authority key identifier")
                );
            }
            if is_leaf || !link.is_self_issued() {
                check_names(link, &links[..index], &mut self.comparisons)?;
            }
        }
        policies::check(&links[1..])?;
        links[links.len() - 1].check_usage(self.role)?;
        // Do not look a self-issued root up in the CRLs, because its serial number may also be that of a certificate that it
        // issued.
        if !links[0].is_self_issued() {
            self.trust.check_not_listed(&links[0])?;
        }
        self.trust.crls().map_or(Ok(()), |crls| crls.check_path(&links, self.now))
    }
}

/// Checks the path length constraints. Like the JDK, it does not apply a trusted authority's own limit.
fn check_lengths(intermediates: &[Link<'_>]) -> Result<(), Refusal> {
    for (index, it) in intermediates.iter().enumerate() {
        let below = intermediates[index + 1..].iter().filter(|it| !it.is_self_issued()).count();
        let limit = it.path_length();
        if below > limit {
            return Err(it.refuse(format_args!("allows {limit} authorities below it (pathlen), not {below}")));
        }
    }
    Ok(())
}

/// Whether an entry of the trust store may issue certificates. Any other entry is trusted only as itself.
pub(super) fn check_anchor(entry: &Link<'_>) -> Result<(), &'static str> {
    // Accept a self-issued root certificate of X.509 version 1, because it has no extensions that could mark it as an
    // authority.
    if !entry.is_version_3() && entry.is_self_issued() { Ok(()) } else { entry.check_authority() }
}

fn check_names(link: &Link<'_>, authorities: &[Link<'_>], comparisons: &mut usize) -> Result<(), Refusal> {
    for (index, authority) in authorities.iter().enumerate() {
        if let Some(constraints) = authority.find(id::NAME_CONSTRAINTS) {
            // The JDK ignores the name constraints of a trusted authority. weir applies them to the names that a certificate
            // states explicitly.
            link.names()
                .check_constraints(constraints.value, index > 0, comparisons)
                .map_err(|what| link.refuse(what))?;
        }
    }
    Ok(())
}
