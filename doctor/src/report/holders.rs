//! Reports the objects that hold most of a heap, as sentences, as a report section and as JSON.

use serde_json::{Value, json};

use super::format::{bytes, size};
use super::model::{Block, Cell, Chart, Kind, Note, Section, Table, Tone};
use crate::causes::Cause;
use crate::graph::{FailedThread, HeapUse, Holder, SourceKind, Sources, Workers, short, short_step};
use crate::heap::naming::is_jdk;
use crate::language::{Language, Text, text};
use crate::pattern::pattern;

/// The number of heap holders that a report lists. The JSON output has all of them.
const ROWS: usize = 5;
/// The number of heap holders for which a report shows the reference path.
const PATHS: usize = 3;
/// The number of frames of the failed thread that a report shows.
const FRAMES: usize = 16;
/// The same for the threads that drain a queue.
const CALLERS: usize = 4;

pub(crate) fn percent(part: u64, whole: u64) -> u128 {
    u128::from(part) * 100 / u128::from(whole.max(1))
}

/// Describes a holder, as in "Cache.entries holds 80 MiB (76 % of the live heap) in 49,017 × Entry."
pub(crate) fn describe(holder: &Holder, live_bytes: u64) -> Text {
    let field = short_step(&holder.field);
    let field = match (holder.application_field.as_deref().map(short_step), holder.known) {
        (Some(owner), _) if holder.field.starts_with("java.lang.Thread") => {
            text!("{owner} (through {field})", "{owner}（经由 {field}）")
        }
        (Some(owner), _) => text!("{field} of {owner}", "{owner} 的 {field}"),
        (None, Some(known)) if known.id == "leaked-clients" => {
            text!("The state of Kafka clients", "Kafka 客户端的状态")
        }
        (None, Some(known)) if known.id == "metrics" => {
            text!("The registry of Kafka's metrics", "Kafka 的指标注册表")
        }
        (None, None) if !holder.merged_fields.is_empty() => {
            let others =
                holder.merged_fields.iter().map(|field| short_step(field)).collect::<Vec<_>>().join(", ");
            text!("{field} (with the same entries in {others})", "{field}（与 {others} 共用条目）")
        }
        (None, _) => field.into(),
    };
    let entries = holder.entries.as_ref().map_or(Text::verbatim(""), |(class, count)| {
        text!(" in {count} × {class}", "，含 {count} 个 {class}", count = bytes(*count), class = short(class))
    });
    text!(
        "{field} holds {size} ({share} % of the live heap){entries}.",
        "{field} 持有 {size}（存活对象的 {share} %）{entries}。",
        size = size(holder.bytes),
        share = percent(holder.bytes, live_bytes);
        field, entries
    )
}

/// Says what the threads that drain a queue were waiting for.
pub(crate) fn waiting(holder: &Holder) -> Option<Text> {
    let Workers { count, name, stack } = holder.workers.as_ref()?;
    let top = stack.iter().take_while(|method| is_jdk(method));
    let is_in = |methods: &regex::Regex| top.clone().any(|method| methods.is_match(method));
    let state = match () {
        () if holder.waits_for_producer() => text!("waits for a Kafka producer", "正在等待 Kafka 生产者"),
        () if is_in(pattern!("Socket|Selector|HttpClient")) => text!("waits for the network", "正在等待网络"),
        () if is_in(pattern!(r"\.sleep")) => text!("sleeps", "正在休眠"),
        () if is_in(pattern!(r"\.park|\.wait")) => {
            text!("waits for another thread or a timeout", "正在等待其他线程或超时")
        }
        () => text!("is busy or blocked", "正忙或被阻塞"),
    };
    let callers: Vec<_> = stack
        .iter()
        .skip(top.count().saturating_sub(1))
        .take(CALLERS)
        .map(|method| short_step(method))
        .collect();
    let (callers, others) = (callers.join(" ← "), count - 1);
    let more = if others > 0 {
        text!(", like {others} more", "，另有 {others} 个线程也是如此")
    } else {
        "".into()
    };
    Some(text!(
        "The queue's thread \"{name}\" {state} in {callers}{more}.",
        "该队列的线程 \"{name}\" {state}，位于 {callers}{more}。"; state, more
    ))
}

fn source_kind(kind: SourceKind) -> (&'static str, Text) {
    match kind {
        SourceKind::Topic => ("topic", text!("topic", "主题")),
        SourceKind::GroupId => ("group_id", text!("group id", "消费组 ID")),
        SourceKind::TransactionalId => ("transactional_id", text!("transactional id", "事务 ID")),
        SourceKind::ClientId => ("client_id", text!("client id", "客户端 ID")),
        SourceKind::Address => ("address", text!("client address", "客户端地址")),
        SourceKind::Store => ("store", text!("store", "状态存储")),
        SourceKind::Connector => ("connector", text!("connector", "连接器")),
        SourceKind::User => ("user", text!("user", "用户")),
    }
}

/// A name with its kind, as in `topic "orders"`.
pub(crate) fn named((kind, name): &(SourceKind, String)) -> Text {
    let kind = source_kind(*kind).1;
    text!("{kind} \"{name}\"", "{kind} \"{name}\""; kind)
}

/// The path from a GC root to a holder.
pub(crate) fn path(holder: &Holder) -> String {
    let thread = holder.thread.iter().map(|name| format!("thread \"{name}\""));
    let steps = holder.path.iter().skip(thread.len()).map(|step| short_step(step));
    thread.chain(steps).collect::<Vec<_>>().join(" → ")
}

fn stack(thread: &FailedThread) -> Text {
    let frames = thread.stack.iter().take(FRAMES).map(|frame| short_step(frame));
    let frames =
        frames.chain((thread.stack.len() > FRAMES).then(|| "…".to_owned())).collect::<Vec<_>>().join(" ← ");
    let name = thread.name.as_ref().map_or(String::new(), |name| format!(" \"{name}\""));
    text!("failed thread{name}: {frames}", "失败的线程{name}：{frames}")
}

/// Describes the sources of a holder's entries, as in "The 1,000 largest entries by topic: "orders" (990, 30 MiB)."
pub(crate) fn sources(sources: &Sources) -> Text {
    let largest = sources.largest.iter();
    let list: Vec<_> = largest
        .map(|source| format!("\"{}\" ({}, {})", source.name, bytes(source.entries), size(source.bytes)))
        .collect();
    let (kind, count, list) = (source_kind(sources.kind).1, bytes(sources.examined), list.join(", "));
    if sources.is_sample {
        return text!("A sample of {count} entries by {kind}: {list}.", "{count} 个条目的样本按{kind}划分：{list}。"; kind);
    }
    text!("The {count} largest entries by {kind}: {list}.", "最大的 {count} 个条目按{kind}划分：{list}。"; kind)
}

fn note(tone: Tone, text: Text) -> Block {
    Block::Note(Note { tone, text })
}

/// The free heap, if the dump itself shows it.
fn free_bytes(heap: &HeapUse) -> Option<u64> {
    let holders = heap.holders.as_ref().ok().filter(|_| heap.is_complete)?;
    Some(holders.free_bytes(holders.max_heap_bytes?))
}

pub(crate) fn section(heap: &HeapUse) -> Section {
    let title = text!("What holds the heap in {path}", "{path} 中是谁占用堆", path = heap.path.display());
    let holders = match &heap.holders {
        Ok(holders) => holders,
        Err(why) => return Section { id: "holders", title, blocks: vec![note(Tone::Warning, why.clone())] },
    };
    let rows = holders.largest.iter().take(ROWS).map(|holder| {
        vec![
            Cell::Text(short_step(&holder.field).into()),
            Cell::Text(size(holder.bytes).into()),
            Cell::Share(holder.bytes as f64 / holders.live_bytes.max(1) as f64),
            Cell::Text(size(holder.retained_bytes).into()),
            holder.entries.as_ref().map_or(Cell::Nothing, |(_, count)| Cell::Count(*count)),
        ]
    });
    let heads = vec![
        (Kind::Words, text!("holder", "持有者")),
        (Kind::Count, text!("reached", "可达")),
        (Kind::Share, text!("share", "占比")),
        (Kind::Count, text!("retained", "独占")),
        (Kind::Count, text!("entries", "条目")),
    ];
    let mut blocks = vec![
        Block::Chart(Chart::Icicle {
            icicles: holders.icicles.clone(),
            live_bytes: holders.live_bytes,
            free_bytes: free_bytes(heap).unwrap_or(0),
        }),
        Block::Table(Table {
            heads,
            rows: rows.collect(),
            more: holders.largest.len().saturating_sub(ROWS) as u64,
        }),
    ];
    for (holder, rank) in holders.largest.iter().take(PATHS).zip(1..) {
        blocks.push(note(
            Tone::Plain,
            text!("path {rank}: {path}", "路径 {rank}：{path}", path = path(holder)),
        ));
        if holder.bytes >= holders.live_bytes / 10 {
            let classes = holder.classes.iter().map(|class| {
                format!("{} × {} ({})", bytes(class.objects), short(&class.name), size(class.bytes))
            });
            let classes = classes.collect::<Vec<_>>().join(", ");
            blocks.push(note(
                Tone::Plain,
                text!("largest classes in holder {rank}: {classes}", "持有者 {rank} 中最大的类：{classes}"),
            ));
        }
    }
    blocks.extend(holders.failed_thread.iter().map(|thread| note(Tone::Plain, stack(thread))));
    blocks.push(note(
        Tone::Plain,
        text!(
            "Reached bytes are on the shortest path through the holder. Retained bytes are those that no other field keeps alive.",
            "可达：最短路径经过该持有者的字节。独占：没有其他字段使其存活的字节。"
        ),
    ));
    if !heap.is_complete {
        blocks.push(note(
            Tone::Warning,
            text!(
                "Part of the dump is missing, so holders may be larger or absent.",
                "转储不完整，持有者可能更大或缺失。"
            ),
        ));
    }
    Section { id: "holders", title, blocks }
}

fn holder_json(holder: &Holder, live_bytes: u64) -> Value {
    let sources = holder.sources.as_ref().map(|sources| {
        let largest = sources.largest.iter().map(|source| json!({ "name": source.name, "entries": source.entries, "bytes": source.bytes }));
        json!({ "kind": source_kind(sources.kind).0, "entries_examined": sources.examined, "largest": largest.collect::<Vec<_>>() })
    });
    let classes = holder
        .classes
        .iter()
        .map(|class| json!({ "name": class.name, "objects": class.objects, "bytes": class.bytes }));
    json!({
        "field": holder.field,
        "kind": Cause::of(holder).id,
        "application_field": holder.application_field,
        "path": holder.path,
        "reached_bytes": holder.bytes,
        "retained_bytes": holder.retained_bytes,
        "share": holder.bytes as f64 / live_bytes.max(1) as f64,
        "entry_class": holder.entries.as_ref().map(|(class, _)| class),
        "entries": holder.entries.as_ref().map(|(_, count)| count),
        "sources": sources,
        "merged_fields": holder.merged_fields,
        "classes": classes.collect::<Vec<_>>(),
    })
}

pub(crate) fn json(heap: &HeapUse, language: Language) -> Value {
    let found = heap.holders.as_ref().ok();
    let holders = found
        .iter()
        .flat_map(|found| found.largest.iter().map(|holder| holder_json(holder, found.live_bytes)));
    let thread = found.and_then(|found| found.failed_thread.as_ref()).map(|thread| {
        let FailedThread { name, stack, requested_bytes, .. } = thread;
        json!({ "name": name, "stack": stack, "requested_bytes": requested_bytes })
    });
    json!({
        "path": heap.path.to_string_lossy(),
        "written_on_out_of_memory": heap.is_of_failure,
        "problem": heap.holders.as_ref().err().map(|why| why.get(language)),
        "live_bytes": found.map(|found| found.live_bytes),
        "live_objects": found.map(|found| found.live_objects),
        "max_heap_bytes": found.and_then(|found| found.max_heap_bytes),
        "free_bytes": free_bytes(heap),
        "failed_thread": thread,
        "kafka_release": found.and_then(|found| found.configuration.release.as_ref()),
        "holders": holders.collect::<Vec<_>>(),
    })
}
