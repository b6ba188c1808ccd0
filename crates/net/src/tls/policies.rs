//! Certificate policies along a path (RFC 5280, section 6.1), with the JDK's inputs: any policy is acceptable, and a
//! critical extension may not have qualifiers.
//!
//! Only whether the RFC's policy tree is empty matters, so just the policies that its deepest level expects are kept.

use std::collections::BTreeSet;

use super::error::Refusal;
use super::link::{Link, extension, id};

/// The object identifier of anyPolicy, 2.5.29.32.0.
const ANY_POLICY: &[u8] = b"\x55\x1d\x20\x00";

/// Checks the policies of `path`, which begins below the trusted authority and ends with the peer's
/// certificate.
pub(super) fn check(path: &[Link<'_>]) -> Result<(), Refusal> {
    let mut expected = BTreeSet::from([ANY_POLICY]);
    // RFC 5280's three counters: how many more certificates may follow in the path before an explicit policy is required,
    // before policy mappings are ignored, and before anyPolicy is ignored.
    let [mut until_required, mut until_unmapped, mut until_specific] = [u32::MAX; 3];
    for (index, link) in path.iter().enumerate() {
        let (is_last, is_self_issued) = (index + 1 == path.len(), link.is_self_issued());
        let is_critical = link.find(id::POLICIES).is_some_and(|it| it.critical);
        let mut valid = BTreeSet::new();
        for policy in extension!(link, CertificatePolicies).into_iter().flatten() {
            let name = policy.policy_id.as_bytes();
            if name == ANY_POLICY {
                if until_specific > 0 || is_self_issued && !is_last {
                    valid.extend(expected.iter().copied());
                }
            } else if is_critical && policy.policy_qualifiers.is_some() && !expected.is_empty() {
                return Err(link.refuse("has critical certificate policies with qualifiers"));
            } else if expected.contains(name) || expected.contains(ANY_POLICY) {
                valid.insert(name);
            }
        }
        expected = valid.clone();
        if let Some(mappings) = extension!(link, PolicyMappings).filter(|_| !is_last && !valid.is_empty()) {
            let pairs = (mappings.mappings.iter())
                .map(|it| (it.issuer_domain_policy.as_bytes(), it.subject_domain_policy.as_bytes()));
            if pairs.clone().any(|(from, to)| from == ANY_POLICY || to == ANY_POLICY) {
                return Err(link.refuse("has a policy mapping with anyPolicy"));
            }
            for (from, _) in pairs.clone() {
                expected.remove(from);
            }
            expected.extend(
                pairs.filter(|(from, _)| until_unmapped > 0 && valid.contains(from)).map(|(_, to)| to),
            );
        }
        let was_required = until_required == 0;
        if !is_self_issued || is_last {
            for count in [&mut until_required, &mut until_unmapped, &mut until_specific] {
                *count = count.saturating_sub(1);
            }
        }
        if let Some(limits) = extension!(link, PolicyConstraints) {
            until_required = until_required.min(limits.require_explicit_policy.unwrap_or(u32::MAX));
            until_unmapped = until_unmapped.min(limits.inhibit_policy_mapping.unwrap_or(u32::MAX));
        }
        // The JDK ignores inhibitAnyPolicy unless it is critical, as the RFC says it must be.
        if let Some(limit) = extension!(link, InhibitAnyPolicy)
            && link.find(id::INHIBIT_ANY_POLICY).is_some_and(|it| it.critical)
        {
            until_specific = until_specific.min(limit.skip_certs);
        }
        if expected.is_empty() && (was_required || is_last && until_required == 0) {
            return Err(link.refuse("lacks a certificate policy that its authorities require"));
        }
    }
    Ok(())
}
