//! Turns a row of the catalog into an explanation, with fixes that are sized for this process.
//!
//! The stages of a pipeline share a quarter of the heap that the other live objects leave, because Kafka's limits are soft: a
//! consumer has two fetches at once, and a collector needs space too. Fix 1 lowers every stage that can exceed twice its share.

use super::common::{self, MAX_PLACES, TRANSFER_BYTES};
use super::explanation::Explanation;
use super::fix::{Fix, Prediction, To};
use super::trial;
use crate::catalog::advice::{Advice, Amount, THREAD_COUNT, When};
use crate::catalog::{
    Area, Buffer, Cause, HEAP_OPTION, RAISE_HEAP, Sharers, Side, is_jdk, is_kafka, package_root,
};
use crate::causes::fetches::exceeds_fetch;
use crate::causes::heap::Measured;
use crate::causes::pipeline::{Pipeline, Stage};
use crate::causes::place::places;
use crate::format::{exact, human};
use crate::graph::{Holder, short, short_step};
use crate::language::{Text, text};
use crate::model::owner::is_tiered_plugin;
use crate::model::{Model, agent};

const MIB: u64 = 1 << 20;
/// The smallest usable size of a fetch or a buffer: a producer's default batch.
const LEAST_BYTES: u64 = 16 << 10;
/// So many consumers or producers in one JVM may be a leak.
const SUSPICIOUS_CLIENTS: u64 = 100;
/// A heap holder may be internal to a library if at least this many fields at the end of its reference path belong to the
/// same root Java package.
const LIBRARY_STEPS: usize = 3;

pub(crate) fn text_of([en, zh]: [&str; 2]) -> Text {
    Text { en: en.to_owned(), zh: zh.to_owned() }
}

/// The memory that the process can spare for a cause, with the values of each [`Amount`].
#[derive(Default)]
pub(crate) struct Budget<'a> {
    total: u64,
    /// `None` if no usable size fits.
    each: Option<u64>,
    entries: Option<u64>,
    /// The number of collections that have such entries.
    collections: u64,
    holder: Option<&'a Holder>,
    /// The heap once the whole pipeline keeps to its budget.
    prediction: Option<Prediction>,
}

impl<'a> Budget<'a> {
    pub(crate) fn of(total: u64) -> Self {
        Self { total, each: Some(total), ..Self::default() }
    }

    /// `record_bytes` is the size of a record that must still pass.
    fn of_stage(found: &Measured<'_>, stage: &Stage<'a>, total: u64, record_bytes: u64) -> Self {
        let (row, holder) = (stage.row, stage.holder);
        let share = total / stage.sharers(found);
        let each: u64 = 1 << (share / stage.brokers(found) / stage.overhead(found)).max(1).ilog2();
        // A producer cannot send anything if one batch or one record exceeds its buffer.
        let least = match row.side {
            Some(side @ Side::Producer) => {
                let batches =
                    places(found.model, side, "batch.size").into_iter().filter_map(|place| place.present);
                batches.fold(record_bytes, u64::max)
            }
            _ => 0,
        };
        let fits = each >= least.max(LEAST_BYTES) && oversized_batch(found, row).is_none();
        let level =
            holder.and_then(|holder| row.conditions.iter().find_map(|condition| holder.level(condition)));
        let counts_level = row
            .fixes
            .iter()
            .flat_map(|advice| advice.settings)
            .any(|(_, it)| matches!(it, Amount::EntriesOfOne));
        let level = level.filter(|_| counts_level);
        let entry_bytes = holder.and_then(|holder| match (holder.per_thread_bytes, level) {
            (Some(bytes), _) if row.id == "unknown" => Some(bytes),
            (_, Some(level)) => level.bytes.checked_div(level.count),
            _ => holder.bytes.checked_div(holder.entries.as_ref()?.1),
        });
        let entries = Some((share / entry_bytes.unwrap_or(MIB).max(1)).max(1));
        Self {
            total,
            each: fits.then_some(each),
            entries,
            collections: level.map_or(1, |level| level.count / level.each),
            holder,
            prediction: None,
        }
    }
}

/// The cause and the fixes of a row, for a dump's `holder` or else for its failed allocation.
pub(crate) fn of<'a>(found: &Measured<'a>, row: &'static Cause, holder: Option<&'a Holder>) -> Explanation {
    let (model, pipeline) = (found.model, Pipeline::of(found, row, holder));
    let (first, others) = (&pipeline.stages[0], &pipeline.stages[1..]);
    let free_bytes = found.max_bytes.unwrap_or(found.holders.live_bytes).saturating_sub(pipeline.other_bytes);
    let share = (free_bytes / 4 / pipeline.stages.len() as u64).max(MIB);
    let queues =
        pipeline.stages.iter().filter(|stage| stage.row.side.is_none()).filter_map(|stage| stage.holder);
    let record_bytes = queues.filter_map(|queue| queue.bytes.checked_div(queue.entries.as_ref()?.1)).max();
    let budget = |stage| Budget::of_stage(found, stage, share, record_bytes.unwrap_or(0));
    // The use is known only while every stage is measured, and either keeps to its share or gets a tested fix.
    let is_known =
        pipeline.is_measured && pipeline.stages.iter().all(|stage| names_all_places(model, stage.row));
    let mut used_bytes = is_known.then(|| pipeline.other_bytes.saturating_add(2 * share));
    let mut further = Vec::new();
    for stage in others {
        let bound = stage.bound_bytes(found).filter(|bytes| *bytes <= 2 * share);
        let advice = &stage.row.fixes[0];
        let lower = fix(model, stage.row, advice, &budget(stage)).filter(|_| bound.is_none());
        let is_tested = stage.holder.is_some() && lower.is_some() && !advice.test.is_empty();
        used_bytes = used_bytes
            .zip(bound.or(is_tested.then_some(2 * share)))
            .map(|(sum, more)| sum.saturating_add(more));
        further.extend(lower.filter(|fix| trial::in_force(model, stage.row.side, fix).is_none()));
    }
    let heap = used_bytes.zip(model.max_heap()).filter(|(used, heap)| *used <= heap.value);
    let prediction = heap.map(|(used_bytes, heap)| Prediction { used_bytes, limit_bytes: heap.value });
    let mut explained = explain(model, first.row, Area::Heap, &Budget { prediction, ..budget(first) });
    let passes = (!further.is_empty()).then(|| {
        text!(
            "The same records then fill other buffers, so those need a bound too.",
            "这些记录随后还会占用其他缓冲区，因此它们也需要上限。"
        )
    });
    if let Some(fix) = explained.remedies.first_mut() {
        *fix = further.into_iter().fold(fix.clone(), Fix::and);
        if let (Some(library), action) = (holder.and_then(library_fix), &fix.action) {
            fix.action = text!("{library}; otherwise {action}", "{library}；否则{action}"; library, action);
        }
    }
    if row.id == "unknown" && holder.is_some_and(|holder| is_tiered_plugin(&holder.field)) {
        explained.remedies.insert(0, common::shrink_plugin());
    }
    [oversized_batch(found, row), sharing(found, first), uncounted(found, first), passes]
        .into_iter()
        .fold(explained, |all, sentence| all.and(sentence.map(Explanation::says)))
}

/// Whether the fixes of a row name the place of every client that they must bound.
fn names_all_places(model: &Model<'_>, row: &Cause) -> bool {
    let mut settings = row.fixes.iter().flat_map(|advice| advice.settings);
    row.side.is_none_or(|side| settings.all(|(name, _)| places(model, side, name).len() <= MAX_PLACES))
}

/// The cause and the fixes of a row, whichever evidence has led to it.
pub(crate) fn explain(model: &Model<'_>, row: &Cause, area: Area, budget: &Budget<'_>) -> Explanation {
    let is_stored = row.id == "declared-records" && model.has_cleaner_failed();
    let mut found = Explanation::says(match is_stored {
        true => text!(
            "The log cleaner cannot expand a compressed record that is already stored, so compaction has stopped.",
            "日志清理器无法解压一条已经写入的压缩记录，因此日志压缩已停止。"
        ),
        false => text_of(row.cause),
    });
    for fix in row.fixes.iter().filter_map(|advice| fix(model, row, advice, budget)) {
        match trial::in_force(model, row.side, &fix) {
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
        add_buffer(&mut found, model, row, area, buffer);
    }
    match found.remedies.first_mut() {
        None => found.remedies.extend(fix(model, row, &RAISE_HEAP, budget)),
        Some(first) => first.source = row.source,
    }
    found
}

/// Says how large each of an owner's buffers is, and puts a smaller size first.
fn add_buffer(found: &mut Explanation, model: &Model<'_>, row: &Cause, area: Area, buffer: Buffer) {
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
    let limit = if area == Area::Heap { model.max_heap().map(|heap| heap.value) } else { model.sizes.direct };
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
        found.remedies.insert(0, Fix::new(action, row.fixes[0].needs_restart).sets(name, small));
    }
}

/// Gives an advice its values and prints them. Returns `None` if it does not apply, or if no value fits.
fn fix(model: &Model<'_>, row: &Cause, advice: &Advice, budget: &Budget<'_>) -> Option<Fix> {
    let release = model.holders().and_then(|holders| holders.configuration.release.as_deref());
    let applies = advice.when.is_none_or(|when| match when {
        When::Release(affected) => release == Some(affected),
        When::Before(first) => has_patch(model, first) != Some(true),
        When::Since(first) => has_patch(model, first) == Some(true),
        When::Holder(condition) => budget.holder.is_some_and(|holder| holder.meets(&condition)),
        When::Has(class) => model.instances(class) > 0,
        When::Lacks(class) => model.instances(class) == 0,
    });
    if let [(_, Amount::Auto)] = advice.settings {
        let has_client = row.side.is_some() || row.is_client || model.instances("KafkaConsumer") > 0;
        return common::limit_clients(model, row.side).filter(|_| has_client);
    }
    let mut fix = applies.then(|| Fix::new(text_of(advice.words), advice.needs_restart))?;
    fix.caution = advice.cost.map(text_of);
    fix.prediction = budget.prediction.filter(|_| !advice.test.is_empty());
    let mut parts = Vec::new();
    for (index, &(name, amount)) in advice.settings.iter().enumerate() {
        let name = if name == THREAD_COUNT { budget.holder?.thread_setting()? } else { name };
        let to = value(model, budget, name, amount)?;
        fix = fix.moves(name, to);
        let print = |prefix: &str, present: Option<u64>| {
            let now = common::now(model, present.filter(|now| *now < i32::MAX as u64));
            match (to, amount) {
                (To::Value(value), _) => {
                    text!("{prefix}{name}={value}{now}", "{prefix}{name}={value}{now}"; now)
                }
                (_, Amount::Entries | Amount::EntriesOfOne | Amount::EntriesUpTo(_)) => {
                    text!("a lower {name}{now}", "更低的 {name}{now}"; now)
                }
                _ => text!("{name}{now}", "{name}{now}"; now),
            }
        };
        let printed = match row.side.filter(|_| !name.starts_with('-')) {
            None => print("", model.present(name)),
            Some(side) => common::in_places(model, side, name, &mut fix, print),
        };
        parts.push((format!("{{{index}}}"), printed));
    }
    // The counted objects may lie inside the collection's own entries, as the records of a queue of polls do.
    let counted = budget.holder.and_then(|holder| holder.entries.as_ref()).map(|(class, _)| short(class));
    let capacity = (budget.entries.zip(counted))
        .map(|(count, class)| text!(" to {count} × {class}", "（至多 {count} 个 {class}）"));
    let filler = budget.holder.and_then(|holder| holder.fillers.first());
    let clients = budget.holder.map(|holder| &holder.clients);
    let method = budget.holder.and_then(|holder| holder.on_stack.as_ref()).map(|place| place.method.as_str());
    let named = [
        ("{keeper}", short_step(clients.and_then(|it| it.keeper.as_deref()).unwrap_or_default()).into()),
        ("{framework}", clients.and_then(|it| it.framework).unwrap_or_default().into()),
        ("{method}", short_step(method.unwrap_or_default()).into()),
        ("{each}", budget.each.unwrap_or(LEAST_BYTES).to_string().into()),
        ("{entries}", budget.entries.unwrap_or(1).to_string().into()),
        ("{capacity}", capacity.unwrap_or("".into())),
        ("{kafka}", release.map_or("Kafka".into(), |release| format!("Kafka {release}").into())),
        ("{filler}", filler.map_or("", |class| short(class)).into()),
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

/// Whether Kafka's release has a patch, if a dump or a log shows that release. `first` is as in [`When::Before`].
fn has_patch(model: &Model<'_>, first: &[[u32; 3]]) -> Option<bool> {
    let dumped = model.holders().and_then(|holders| holders.configuration.release.as_deref());
    let mut logs = model.facts.evidence.broker_logs.iter();
    let release =
        dumped.or_else(|| logs.find_map(|log| Some(log.value.kafka_version.as_ref()?.0.as_str())))?;
    // A vendor's release has a suffix, and numbers of its own.
    let numbers: Vec<u32> = release.split('.').map(|number| number.parse().ok()).collect::<Option<_>>()?;
    let release = <[u32; 3]>::try_from(numbers).ok()?;
    Some(first.iter().any(|it| release >= *it && (release[..2] == it[..2] || Some(it) == first.last())))
}

/// The new value of a setting. Returns `None` if no value fits.
fn value(model: &Model<'_>, budget: &Budget<'_>, name: &str, amount: Amount) -> Option<To> {
    let request = model.facts.setting("socket.request.max.bytes");
    Some(match amount {
        // The agent has already chosen this limit.
        _ if name == HEAP_OPTION && agent::pools_follow_heap(model.facts) => return None,
        Amount::Total => {
            To::Value(budget.each.and(Some(budget.total / MIB * MIB)).filter(|bytes| *bytes > MIB)?)
        }
        Amount::Each => To::Value(budget.each?),
        Amount::Transfer => To::Value(budget.each?.min(TRANSFER_BYTES)),
        Amount::Entries => budget.entries.map_or(To::Lower, To::Value),
        Amount::EntriesOfOne => {
            budget.entries.map_or(To::Lower, |all| To::Value((all / budget.collections.max(1)).max(1)))
        }
        Amount::EntriesUpTo(default) => {
            let most = model.present(name).unwrap_or(default);
            budget.entries.map_or(To::Lower, |entries| To::Value(entries.min(most)))
        }
        Amount::LargestRequest => To::Value((request <= budget.total).then_some(request)?),
        Amount::Fixed(value) => To::Value(value),
        Amount::Lower | Amount::Auto => To::Lower,
        Amount::Higher => To::Higher,
    })
}

/// Says how little of the producers' bytes `buffer.memory` counts, if the rest is large.
fn uncounted(found: &Measured<'_>, stage: &Stage<'_>) -> Option<Text> {
    let (counted, holder) =
        stage.counted_bytes(found).zip(stage.holder).filter(|_| stage.overhead(found) >= 2)?;
    Some(text!(
        "Only {size} count toward buffer.memory, and most bytes are in instances of {class}.",
        "其中只有 {size} 计入 buffer.memory，大部分字节在 {class} 的实例中。",
        size = human(counted),
        class = short(&holder.bulk_class)
    ))
}

/// Says how many times the limit of a setting applies in this heap, if it is more than once.
fn sharing(found: &Measured<'_>, stage: &Stage<'_>) -> Option<Text> {
    let (sharers, count, brokers) = (stage.row.shared_by?, stage.sharers(found), stage.brokers(found));
    let noun = text_of(sharers.noun);
    let sentences = [
        (count > 1).then(|| text!("{count} {noun} share the heap.", "{count} 个{noun}共用该堆。", count = exact(count); noun)),
        (count >= SUSPICIOUS_CLIENTS && [Sharers::CONSUMERS, Sharers::PRODUCERS].contains(&sharers)).then(|| {
            text!("If their number keeps growing, they leak and must be closed.", "若其数量持续增长，则属于泄漏，必须将其关闭。")
        }),
        (brokers > 1).then(|| text!("The cluster has {brokers} brokers.", "集群有 {brokers} 个 Broker。")),
    ];
    (count > 1 || brokers > 1).then(|| Text::join(sentences.iter().flatten(), " ", ""))
}

/// The holder, with the fields that share its entries.
fn fields(holder: &Holder) -> Text {
    let others = holder.merged_fields.iter().filter(|field| !is_jdk(field) && !field.contains(' '));
    let fields = [holder.application_field.as_ref().unwrap_or(&holder.field)].into_iter().chain(others);
    Text::join(&fields.map(|field| short_step(field).into()).collect::<Vec<_>>(), " and ", "、")
}

/// Says that a lower `fetch.max.bytes` would change nothing, if the failed response exceeded it by more than its headers.
fn oversized_batch(found: &Measured<'_>, row: &Cause) -> Option<Text> {
    let requested = found.holders.failed_thread.as_ref()?.requested_bytes?;
    let limit = found.holders.configuration.number("fetch.max.bytes")?.unsigned_abs();
    (row.id == "consumer-fetches" && exceeds_fetch(requested, limit)).then(|| {
        text!(
            "The response exceeds fetch.max.bytes ({limit}), so it is a single batch.",
            "该响应超过了 fetch.max.bytes（{limit}），因此它是单个批次。"
        )
    })
}

/// Returns the advice for an unrecognized holder of heap memory that lies deep inside one library, which the user may be
/// unable to change. The advice is worded conditionally, because a dump does not show which packages are the user's own.
fn library_fix(holder: &Holder) -> Option<Text> {
    let is_other = |step: &str| !step.contains(' ') && !is_jdk(step) && !is_kafka(step);
    if holder.row().id != "unknown" || !is_other(&holder.field) {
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
