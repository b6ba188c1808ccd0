//! Checks that the JVM's direct buffer pool stays under its limit, does not grow, and has a bounded number of buffers.

use super::series::{At, Course, Order, Scrapes, proof};
use super::{Check, Outcome};
use crate::format::exact;
use crate::language::{Text, text};
use crate::model::{Facts, Proof};

/// The thresholds of the recommended alerts, in percent of the direct memory limit, each with the name of its check.
const LEVELS: [(u64, &str); 3] =
    [(70, "direct-pool-below-70"), (80, "direct-pool-below-80"), (90, "direct-pool-below-90")];
/// The fewest samples from which growth can be judged.
const LEAST_VALUES: usize = 3;
/// The lower bound on the default number of bytes by which the direct buffer pool may grow without failing the growth check.
const LEAST_TOLERANCE: u64 = 1 << 20;
/// An increase of up to this many buffers is noise.
const LEAST_BUFFERS: u64 = 16;

/// The direct memory limit in bytes, with the evidence for it.
pub(super) type Limit = (u64, Vec<Proof>);

/// Formats a sample of the direct pool's used bytes for citing as evidence.
fn used(value: String) -> Text {
    text!("direct pool = {value} bytes", "直接内存池 = {value} 字节")
}

/// The text that cites a sample of the direct pool's buffer count.
fn buffers(value: String) -> Text {
    text!("direct buffers = {value}", "直接缓冲区 = {value} 个")
}

/// Builds the report's caveats about the direct buffer pool's metric samples, such as how many were unusable.
fn remarks(scrapes: &Scrapes) -> Text {
    let mut all = text!("", "");
    let mut add = |text: Text| {
        all.en.push_str(&text.en);
        all.zh.push_str(&text.zh);
    };
    if scrapes.unusable > 0 {
        let count = exact(scrapes.unusable);
        let values = if scrapes.unusable == 1 { "value is" } else { "values are" };
        add(text!("; {count} {values} not a valid byte count", "；{count} 个值不是有效的字节数"));
    }
    if scrapes.before_start > 0 {
        let count = exact(scrapes.before_start);
        let values = if scrapes.before_start == 1 { "value" } else { "values" };
        add(text!(
            "; {count} {values} from before the last restart and ignored",
            "；最近一次启动之前的 {count} 个值不计"
        ));
    }
    all
}

/// A suffix for messages that names the scraped process. It is empty unless there are several processes.
fn whose(course: &Course) -> String {
    if course.target.is_empty() { String::new() } else { format!(" ({})", course.target) }
}

pub(super) fn levels(facts: &Facts<'_>, scrapes: &Scrapes, limit: Option<&Limit>) -> Vec<Check> {
    // A heap dump counts as a sample of the direct pool too, because it contains the JVM's own counters for that pool.
    let of_dumps = facts.dumps.iter().filter_map(|dump| {
        let pool = dump.account.direct.counted?;
        let says =
            text!("java.nio.Bits: {used} bytes", "java.nio.Bits：{used} 字节", used = exact(pool.used_bytes));
        Some((pool.used_bytes, dump.proof(says), String::new()))
    });
    let of_scrapes = scrapes.used.iter().filter_map(|course| {
        let at = Course::max(&course.values)?;
        Some((at.value, proof(facts, at, used), whose(course)))
    });
    let highest = of_scrapes.chain(of_dumps).max_by_key(|(value, ..)| *value);
    let values =
        scrapes.values() + facts.dumps.iter().filter(|d| d.account.direct.counted.is_some()).count() as u64;
    let check = |(percent, id): (u64, &'static str)| {
        let criterion = text!(
            "the direct pool stays under {percent} % of its limit",
            "直接内存池始终低于其上限的 {percent} %"
        );
        let remarks = remarks(scrapes);
        let (en, zh) = (&remarks.en, &remarks.zh);
        let Some((used, place, whose)) = &highest else {
            let lacks =
                text!("no direct pool metric and no heap dump{en}", "没有直接内存池的指标，也没有堆转储{zh}");
            return Check::not_judged(id, criterion, lacks);
        };
        let Some((limit, proofs)) = limit else {
            let lacks = text!(
                "the limit is unknown: provide VM.flags, VM.command_line, a heap dump or --limit",
                "上限未知：请提供 VM.flags、VM.command_line、堆转储，或用 --limit 指定"
            );
            return Check::not_judged(id, criterion, lacks).cite([place]);
        };
        // Compare the used bytes with the limit as 128-bit integers, so that the multiplications cannot overflow.
        let holds = u128::from(*used) * 100 < u128::from(*limit) * u128::from(percent);
        let reached = u128::from(*used) * 100 / u128::from((*limit).max(1));
        let noun = if values == 1 { "value" } else { "values" };
        let (used_text, limit_text, count) = (exact(*used), exact(*limit), exact(values));
        let says = text!(
            "the highest of {count} {noun} is {used_text} of {limit_text} bytes, {reached} %{whose}{en}",
            "{count} 个值中最大为 {used_text} 字节，是上限 {limit_text} 字节的 {reached} %{whose}{zh}"
        );
        Check::judged(id, criterion, holds, says)
            .number("used_bytes", *used)
            .number("limit_bytes", *limit)
            .number("values", values)
            .cite([place])
            .cite(proofs)
    };
    LEVELS.into_iter().map(check).collect()
}

/// The reason why a time series is too short to judge, if it is.
fn too_short(scrapes: &Scrapes, longest: usize) -> Option<Text> {
    let remarks = remarks(scrapes);
    let (en, zh) = (&remarks.en, &remarks.zh);
    if scrapes.order == Order::Unknown {
        return Some(text!(
            "the chronological order of the files is unknown: add timestamps to the samples or the file names{en}",
            "无法确定文件的时间顺序：请给样本带上时间戳，或在文件名中写明时间{zh}"
        ));
    }
    let noun = if longest == 1 { "value" } else { "values" };
    (longest < LEAST_VALUES).then(|| {
        text!(
            "only {longest} {noun} from one process; at least {LEAST_VALUES} are needed{en}",
            "同一进程只有 {longest} 个值；至少需要 {LEAST_VALUES} 个{zh}"
        )
    })
}

/// The result of checking a time series for growth. It has the earlier and the later sample that were compared, and the
/// growth that is tolerated between them.
struct Grown<'c> {
    course: &'c Course,
    earlier: &'c At,
    later: &'c At,
    allowed: u64,
}

impl Grown<'_> {
    fn growth(&self) -> i128 {
        i128::from(self.later.value) - i128::from(self.earlier.value)
    }

    fn excess(&self) -> i128 {
        self.growth() - i128::from(self.allowed)
    }
}

fn worst<'c>(courses: &'c [Course], allowed: impl Fn(u64) -> u64) -> Option<Grown<'c>> {
    let judged = courses.iter().filter(|course| course.values.len() >= LEAST_VALUES).filter_map(|course| {
        let (earlier, later) = course.halves()?;
        Some(Grown { course, earlier, later, allowed: allowed(earlier.value) })
    });
    judged.max_by_key(Grown::excess)
}

/// A metric that a check requires not to grow over time.
struct Figure<'c> {
    id: &'static str,
    criterion: Text,
    courses: &'c [Course],
    /// The metric's unit. The next field, `says`, builds the text that cites one sample of the metric.
    unit: Text,
    says: fn(String) -> Text,
    /// The JSON keys for three numbers of a growth check: the metric's earlier value, its later value and the allowed value.
    numbers: [&'static str; 3],
    /// Remarks that are shown after the check's result.
    remarks: Text,
}

impl Figure<'_> {
    /// Checks each time series for growth and judges the worst one. `allowed` computes the tolerance from a series' earlier
    /// value.
    fn check(self, facts: &Facts<'_>, scrapes: &Scrapes, allowed: impl Fn(u64) -> u64) -> Check {
        let Self { id, criterion, courses, unit, says, numbers, remarks } = self;
        let longest = courses.iter().map(|course| course.values.len()).max().unwrap_or(0);
        if let Some(lacks) = too_short(scrapes, longest) {
            return Check::not_judged(id, criterion, lacks);
        }
        let Some(worst) = worst(courses, allowed) else {
            return Check::new(id, criterion, Outcome::NotJudged, self::remarks(scrapes));
        };
        let (growth, allowed) = (crate::format::signed(worst.growth()), exact(worst.allowed));
        let (earlier, later) = (exact(worst.earlier.value), exact(worst.later.value));
        let (count, whose) = (worst.course.values.len(), whose(worst.course));
        let judgement = text!(
            "{earlier} to {later} {unit} over {count} values: {growth}, tolerance {allowed}{whose}{remarks}",
            "{count} 个值：由 {earlier} 变为 {later} {unit}，变化 {growth}，允许 {allowed}{whose}{remarks}";
            unit, remarks
        );
        Check::judged(id, criterion, worst.excess() <= 0, judgement)
            .number(numbers[0], worst.earlier.value)
            .number(numbers[1], worst.later.value)
            .number(numbers[2], worst.allowed)
            .number("values", count as u64)
            .cite(&[proof(facts, worst.earlier, says), proof(facts, worst.later, says)])
    }
}

pub(super) fn growth(
    facts: &Facts<'_>,
    scrapes: &Scrapes,
    limit: Option<&Limit>,
    tolerance: Option<u64>,
) -> Check {
    let figure = Figure {
        id: "direct-pool-growth",
        criterion: text!(
            "the direct pool does not grow: the second half of the series peaks no higher than the first",
            "直接内存池不增长：后半段的最大值不高于前半段"
        ),
        courses: &scrapes.used,
        unit: text!("bytes", "字节"),
        says: used,
        numbers: ["earlier_bytes", "later_bytes", "allowed_bytes"],
        remarks: remarks(scrapes),
    };
    figure.check(facts, scrapes, |earlier| {
        tolerance.unwrap_or_else(|| limit.map_or(earlier / 20, |(limit, _)| limit / 100).max(LEAST_TOLERANCE))
    })
}

pub(super) fn count(facts: &Facts<'_>, scrapes: &Scrapes) -> Check {
    let figure = Figure {
        id: "direct-buffer-count",
        criterion: text!(
            "the number of direct buffers is bounded: the second half of the series peaks no higher than the first",
            "直接缓冲区的数量有界：后半段的最大值不高于前半段"
        ),
        courses: &scrapes.count,
        unit: text!("buffers", "个缓冲区"),
        says: buffers,
        numbers: ["earlier_buffers", "later_buffers", "allowed_buffers"],
        remarks: text!("", ""),
    };
    figure.check(facts, scrapes, |earlier| (earlier / 10).max(LEAST_BUFFERS))
}
