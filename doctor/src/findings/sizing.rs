//! Turns a row of the table of causes into an explanation, with fixes that are sized for this process.
//!
//! A holder's budget is a quarter of the heap that the other live objects leave, because Kafka's limits are soft: a consumer
//! has two fetches at once, and a collector needs space too.

use super::explanation::Explanation;
use super::fix::{HEAP, Prediction, To};
use super::heap_holders::Measured;
use super::model::Model;
use super::owner::is_tiered_plugin;
use super::{Fix, TRANSFER_BYTES, Text, exact, fixes, human, text, trial};
use crate::causes::advice::{Advice, Amount, THREAD_COUNT, When};
use crate::causes::{Area, Cause, RAISE_HEAP, Sharers, is_kafka, package_root, thread_setting};
use crate::graph::{Holder, short, short_step};
use crate::heap::naming::is_jdk;

const MIB: u64 = 1 << 20;
/// The smallest usable size of a fetch or a buffer: a producer's default batch.
const LEAST_BYTES: u64 = 16 << 10;
/// So many consumers or producers in one JVM may be a leak.
const SUSPICIOUS_CLIENTS: u64 = 100;
/// A heap holder may be internal to a library if at least this many fields at the end of its reference path belong to the
/// same root Java package.
const LIBRARY_STEPS: usize = 3;

pub(super) fn text_of([en, zh]: [&str; 2]) -> Text {
    Text { en: en.to_owned(), zh: zh.to_owned() }
}

/// The memory that the process can spare for a cause, with the values of each [`Amount`].
#[derive(Default)]
pub(super) struct Budget<'a> {
    total: u64,
    /// `None` if no usable size fits.
    each: Option<u64>,
    entries: Option<u64>,
    holder: Option<&'a Holder>,
    /// The heap once the cause keeps to the budget.
    prediction: Option<Prediction>,
}

impl Budget<'_> {
    pub(super) fn of(total: u64) -> Self {
        Self { total, each: Some(total), ..Self::default() }
    }
}

/// The cause and the fixes of a row, for a dump's `holder` or else for its failed allocation.
pub(super) fn of(found: &Measured<'_>, row: &Cause, holder: Option<&Holder>) -> Explanation {
    let others = found.holders.live_bytes.saturating_sub(holder.map_or(0, |holder| holder.bytes));
    let total = (found.max_bytes.unwrap_or(found.holders.live_bytes).saturating_sub(others) / 4).max(MIB);
    let (count, sharing) = row.shared_by.map_or((1, None), |sharers| share(found, sharers));
    let (overhead, uncounted) = holder.and_then(|holder| overhead(found, row, holder, count)).unzip();
    let each: u64 = 1 << (total / count / overhead.unwrap_or(1)).max(1).ilog2();
    let oversized = oversized_batch(found, row);
    // A producer cannot send anything if one batch exceeds its buffer.
    let batch = found.model.present("batch.size").filter(|_| row.shared_by == Some(Sharers::PRODUCERS));
    let each = (each >= batch.unwrap_or(0).max(LEAST_BYTES) && oversized.is_none()).then_some(each);
    let entry_bytes = holder.and_then(|holder| match holder.per_thread_bytes {
        Some(bytes) if row.id == "unknown" => Some(bytes),
        _ => holder.bytes.checked_div(holder.entries.as_ref()?.1),
    });
    let entries = Some((total / count / entry_bytes.unwrap_or(MIB).max(1)).max(1));
    let used_bytes = others.saturating_add(total);
    // If the other objects leave no budget, the fix can only be one of several, and gets no prediction.
    let heap = found.model.max_heap().filter(|heap| used_bytes <= heap.value);
    let prediction = heap.map(|heap| Prediction { area: "heap", used_bytes, limit_bytes: heap.value });
    let mut explained =
        explain(found.model, row, Area::Heap, &Budget { total, each, entries, holder, prediction });
    if let (Some(library), Some(Fix { action, .. })) =
        (holder.and_then(library_fix), explained.remedies.first_mut())
    {
        *action = text!("{library}; otherwise {action}", "{library}；否则{action}"; library, action);
    }
    if row.id == "unknown" && holder.is_some_and(|holder| is_tiered_plugin(&holder.field)) {
        explained.remedies.insert(0, fixes::shrink_plugin());
    }
    [sharing, uncounted, oversized]
        .into_iter()
        .fold(explained, |all, sentence| all.and(sentence.map(Explanation::says)))
}

/// The cause and the fixes of a row, whichever evidence has led to it.
pub(super) fn explain(model: &Model<'_>, row: &Cause, area: Area, budget: &Budget<'_>) -> Explanation {
    let mut found = Explanation::says(text_of(row.cause));
    for fix in row.fixes.iter().filter_map(|advice| fix(model, row, advice, budget)) {
        match trial::in_force(model, &fix) {
            None => found.remedies.push(fix),
            Some((name, now)) => {
                let sentence = found
                    .remedies
                    .is_empty()
                    .then(|| text!("{name} is already {now}.", "{name} 已经是 {now}。"));
                found = found.and(sentence.map(Explanation::says));
            }
        }
    }
    if let Some(buffer) = row.buffer {
        let (name, small) = (buffer.setting, buffer.small_bytes);
        let given = model.details.foreign_settings.get(buffer.key);
        found
            .evidence
            .extend(given.map(|at| model.facts.proof(at.file, at.line, format!("{name}={}", at.value))));
        let bytes = given.map_or(buffer.default_bytes, |given| given.value).max(1);
        let size = match given {
            Some(_) => Text::verbatim(human(bytes)),
            None => text!("{size} (default assumed)", "{size}（假定为默认值）", size = human(bytes)),
        };
        let limit =
            if area == Area::Heap { model.max_heap().map(|heap| heap.value) } else { model.sizes.direct };
        let limit = limit.filter(|_| given.is_some());
        let sized = match limit.map(|limit| limit.div_ceil(bytes)) {
            Some(count) => text!(
                "Each is {name} = {size}, so {count} of them fill the memory.",
                "每个为 {name} = {size}，{count} 个即可占满。"; size
            ),
            None => text!("Each is {name} = {size}.", "每个为 {name} = {size}。"; size),
        };
        found.cause = Text::join([&found.cause, &sized], " ", "");
        if small < bytes {
            let action = text!("set {name}={small}", "设置 {name}={small}");
            let frees = limit.map(|limit| limit - limit / bytes * small).filter(|_| limit >= Some(bytes));
            found
                .remedies
                .insert(0, Fix::new(action, row.fixes[0].needs_restart).sets(name, small).frees(frees));
        }
    }
    match found.remedies.first_mut() {
        None => found.remedies.extend(fix(model, row, &RAISE_HEAP, budget)),
        Some(_) if row.source.is_empty() => {}
        Some(first) => first.caution = Some(text!("see {source}", "参见 {source}", source = row.source)),
    }
    found
}

/// Gives an advice its values and prints them. Returns `None` if it does not apply, or if no value fits.
fn fix(model: &Model<'_>, row: &Cause, advice: &Advice, budget: &Budget<'_>) -> Option<Fix> {
    let applies = advice.when.is_none_or(|when| match when {
        When::Release(release) => {
            model.holders().is_some_and(|it| it.configuration.release.as_deref() == Some(release))
        }
        When::Has(class) => model.instances(class) > 0,
        When::Lacks(class) => model.instances(class) == 0,
    });
    let mut fix = applies.then(|| Fix::new(text_of(advice.words), advice.needs_restart))?;
    // A Connect worker passes only prefixed settings to the clients of its tasks.
    let is_worker = Sharers::TASKS.classes.iter().any(|class| model.instances(class) > 0);
    let (prefix, client) = match row.shared_by {
        Some(Sharers::CONSUMERS) => ("consumer.", text!("consumer", "消费者")),
        Some(Sharers::PRODUCERS) => ("producer.", text!("producer", "生产者")),
        _ => ("", "".into()),
    };
    let mut parts = Vec::new();
    for (index, &(name, amount)) in advice.settings.iter().enumerate() {
        let name = if name == THREAD_COUNT { thread_setting(budget.holder?)? } else { name };
        let request = model.facts.setting("socket.request.max.bytes");
        let to = match amount {
            Amount::Total => {
                To::Value(budget.each.and(Some(budget.total / MIB * MIB)).filter(|bytes| *bytes > MIB)?)
            }
            Amount::Each => To::Value(budget.each?),
            Amount::Transfer => To::Value(budget.each?.min(TRANSFER_BYTES)),
            Amount::Entries => budget.entries.map_or(To::Lower, To::Value),
            Amount::LargestRequest => To::Value((request <= budget.total).then_some(request)?),
            Amount::Fixed(value) => To::Value(value),
            Amount::Lower => To::Lower,
            Amount::Higher => To::Higher,
        };
        fix = fix.moves(name, to);
        if !matches!(amount, Amount::Fixed(_) | Amount::Lower | Amount::Higher) {
            fix.prediction = budget.prediction;
        }
        let is_jvm_option = matches!(amount, Amount::Total) || name == HEAP;
        let prefix = if is_worker && !is_jvm_option { prefix } else { "" };
        fix.prefix = prefix;
        let now = fixes::now(model, model.present(name).filter(|now| *now < i32::MAX as u64));
        let printed = match (to, amount) {
            (To::Value(value), _) => text!("{prefix}{name}={value}{now}", "{prefix}{name}={value}{now}"; now),
            (_, Amount::Entries) => text!("a lower {name}{now}", "更低的 {name}{now}"; now),
            _ => text!("{name}{now}", "{name}{now}"; now),
        };
        parts.push((format!("{{{index}}}"), printed));
    }
    let capacity = budget.entries.map(|count| text!(" to {count} entries", "（至多 {count} 个条目）"));
    let named = [
        ("{client}", if is_worker { text!("worker", " Worker ") } else { client }),
        ("{each}", budget.each.unwrap_or(LEAST_BYTES).to_string().into()),
        ("{entries}", budget.entries.unwrap_or(1).to_string().into()),
        ("{capacity}", capacity.unwrap_or("".into())),
        (
            "{field}",
            budget
                .holder
                .map_or(text!("the queue or collection of the records", "记录所在的队列或集合"), fields),
        ),
    ];
    for (mark, Text { en, zh }) in parts.into_iter().chain(named.map(|(mark, text)| (mark.to_owned(), text)))
    {
        fix.action = Text { en: fix.action.en.replace(&mark, &en), zh: fix.action.zh.replace(&mark, &zh) };
    }
    Some(fix)
}

/// The holder, with the fields that share its entries.
fn fields(holder: &Holder) -> Text {
    let others = holder.merged_fields.iter().filter(|field| !is_jdk(field) && !field.contains(' '));
    let fields = [holder.application_field.as_ref().unwrap_or(&holder.field)].into_iter().chain(others);
    Text::join(&fields.map(|field| short_step(field).into()).collect::<Vec<_>>(), " and ", "、")
}

/// How many bytes of heap the producers take for each byte that `buffer.memory` counts, if that is two or more.
fn overhead(found: &Measured<'_>, row: &Cause, holder: &Holder, count: u64) -> Option<(u64, Text)> {
    let pooled =
        found.holders.configuration.pooled_bytes.filter(|_| row.shared_by == Some(Sharers::PRODUCERS))?;
    let counted = pooled.saturating_mul(count);
    let factor = Some(holder.bytes / counted.max(1)).filter(|factor| *factor >= 2)?;
    let sentence = text!(
        "Only {size} count toward buffer.memory, and most of the rest is in instances of {class}.",
        "其中只有 {size} 计入 buffer.memory，其余大多在 {class} 的实例中。",
        size = human(counted),
        class = short(&holder.bulk_class)
    );
    Some((factor, sentence))
}

/// Says that a lower `fetch.max.bytes` would change nothing, if the failed response exceeded it by more than its headers.
fn oversized_batch(found: &Measured<'_>, row: &Cause) -> Option<Text> {
    let requested = found.holders.failed_thread.as_ref()?.requested_bytes?;
    let limit = found.holders.configuration.number("fetch.max.bytes")?.unsigned_abs();
    (row.id == "consumer-fetches" && requested > limit + MIB).then(|| {
        text!(
            "The response exceeds fetch.max.bytes ({limit}), so it is a single batch.",
            "该响应超过了 fetch.max.bytes（{limit}），因此它是单个批次。"
        )
    })
}

/// How many times the limit of a setting applies in this heap, with a sentence that says so if it is more than once.
fn share(found: &Measured<'_>, sharers: Sharers) -> (u64, Option<Text>) {
    let configuration = &found.holders.configuration;
    let planned = configuration.number(sharers.setting).map_or(0, i64::unsigned_abs);
    let count = sharers
        .classes
        .iter()
        .map(|class| found.model.instances(class))
        .fold(0, u64::saturating_add)
        .max(planned)
        .max(1);
    let brokers = if sharers == Sharers::CONSUMERS { configuration.brokers } else { 1 };
    let noun = text_of(sharers.noun);
    let sentences = [
        (count > 1).then(|| text!("{count} {noun} share the heap.", "{count} 个{noun}共用该堆。", count = exact(count); noun)),
        (count >= SUSPICIOUS_CLIENTS && [Sharers::CONSUMERS, Sharers::PRODUCERS].contains(&sharers)).then(|| {
            text!("If their number keeps growing, they leak and must be closed.", "若其数量持续增长，则属于泄漏，必须将其关闭。")
        }),
        (brokers > 1).then(|| text!("The cluster has {brokers} brokers.", "集群有 {brokers} 个 Broker。")),
    ];
    let times = count.saturating_mul(brokers);
    (times, (times > 1).then(|| Text::join(sentences.iter().flatten(), " ", "")))
}

/// Returns the advice for an unrecognized holder of heap memory that lies deep inside one library, which the user may be
/// unable to change. The advice is worded conditionally, because a dump does not show which packages are the user's own.
fn library_fix(holder: &Holder) -> Option<Text> {
    let is_other = |step: &str| !step.contains(' ') && !is_jdk(step) && !is_kafka(step);
    if Cause::of(holder).id != "unknown" || !is_other(&holder.field) {
        return None;
    }
    let root = package_root(&holder.field)?;
    let mut steps = holder.path.iter().rev();
    if steps.clone().take_while(|step| package_root(step) == Some(root)).count() < LIBRARY_STEPS {
        return None;
    }
    let user = steps.find(|step| is_other(step) && package_root(step) != Some(root));
    Some(match user.map(|step| short_step(step)) {
        Some(field) => text!(
            "if {root} is a library, limit the data that it keeps for {field}",
            "若 {root} 是第三方库，限制它为 {field} 保留的数据量"
        ),
        None => text!(
            "if {root} is a library, limit the data that the application keeps in it",
            "若 {root} 是第三方库，限制应用存放在其中的数据量"
        ),
    })
}
