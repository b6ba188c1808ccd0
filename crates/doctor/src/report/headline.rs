//! Builds the summary shown next to a report's headline: the number of findings, and each heap dump's memory totals in exact
//! bytes.

use crate::account::{Account, Class};
use crate::findings::{Finding, Severity};
use crate::language::{Text, text};

use crate::format::{exact, human};

/// The number of findings of each severity that occurs, the most severe first.
pub(super) fn counts(findings: &[Finding]) -> Vec<(Severity, usize)> {
    [Severity::Critical, Severity::Warning, Severity::Note]
        .into_iter()
        .map(|severity| (severity, findings.iter().filter(|finding| finding.severity == severity).count()))
        .filter(|(_, count)| *count > 0)
        .collect()
}

/// A sentence on a dump's direct memory use and its largest holder.
pub(super) fn standing(account: &Account) -> Text {
    let used = account.direct.counted.map_or(account.direct.found.bytes, |pool| pool.used_bytes);
    let (bytes, readable) = (exact(used), human(used));
    let pool = match (account.limit_bytes.filter(|limit| *limit > 0), account.left_bytes) {
        (Some(limit), Some(left)) => {
            let share = used as f64 * 100.0 / limit as f64;
            let (limit, left) = (exact(limit), exact(left));
            text!(
                "The direct pool uses {bytes} of {limit} bytes ({share:.1} %), with {left} free",
                "直接内存池已用 {bytes} 字节，上限 {limit} 字节（{share:.1} %），剩余 {left} 字节"
            )
        }
        _ => text!(
            "The direct pool uses {bytes} bytes ({readable})",
            "直接内存池已用 {bytes} 字节（{readable}）"
        ),
    };
    let outside = account.uncounted_temporary.bytes;
    let outside = match outside {
        0 => Text::verbatim(""),
        _ => {
            let outside = exact(outside);
            text!(
                "; another {outside} bytes of temporary buffers are outside the pool",
                "，另有 {outside} 字节临时缓冲区不计入任何池"
            )
        }
    };
    let most = account.groups.first().filter(|group| {
        let kept = account.sum(Class::Cached).bytes + account.sum(Class::InFlight).bytes;
        group.spread.sum > 0 && kept >= account.whole_bytes / 2
    });
    let owner = account.owners.iter().find(|owner| !matches!(owner.class, Class::Mapped | Class::Image));
    match (most, owner) {
        (Some(group), _) => {
            let (name, sum) = (group.label(), exact(group.spread.sum));
            let (count, threads) = (group.spread.count, group.threads);
            text!(
                "{pool}{outside}. Largest share: {name}, {sum} bytes in {count} of {threads} threads.",
                "{pool}{outside}。其中最多的是{name}：{threads} 个线程中的 {count} 个共 {sum} 字节。";
                pool, outside, name
            )
        }
        (None, Some(owner)) => {
            let (name, sum) = (&owner.name, exact(owner.sum.bytes));
            text!(
                "{pool}{outside}. Largest share: {name}, {sum} bytes.",
                "{pool}{outside}。其中最多的是 {name}：{sum} 字节。";
                pool, outside
            )
        }
        (None, None) => text!("{pool}{outside}.", "{pool}{outside}。"; pool, outside),
    }
}
