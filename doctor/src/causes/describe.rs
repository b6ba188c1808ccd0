//! Describes a holder of the heap in sentences: its size, its entries, and the threads that drain it.

use crate::format::{bytes, percent, size};
use crate::graph::{Holder, SourceKind, Sources, Workers, short, short_step};
use crate::heap::naming::is_jdk;
use crate::language::{Text, text};
use crate::pattern::pattern;

/// The number of frames that are shown of the threads that drain a queue.
const CALLERS: usize = 4;

/// Describes a holder, as in "Cache.entries holds 80 MiB (76 % of the live heap) in 49,017 × Entry".
pub(crate) fn describe(holder: &Holder, live_bytes: u64) -> Text {
    let field = short_step(&holder.field);
    let field = match (holder.application_field.as_deref().map(short_step), holder.known) {
        (Some(owner), _) if holder.field.starts_with("java.lang.Thread") => {
            text!("{owner} (through {field})", "{owner}（经由 {field}）")
        }
        (Some(owner), _) => text!("{field} of {owner}", "{owner} 的 {field}"),
        (None, Some(known)) if known.id == "leaked-clients" => {
            text!("the state of Kafka clients", "Kafka 客户端的状态")
        }
        (None, Some(known)) if known.id == "metrics" => {
            text!("the registry of Kafka's metrics", "Kafka 的指标注册表")
        }
        (None, None) if !holder.merged_fields.is_empty() => {
            let others =
                holder.merged_fields.iter().map(|field| short_step(field)).collect::<Vec<_>>().join(", ");
            text!("{field} (with the same entries in {others})", "{field}（与 {others} 共用条目）")
        }
        (None, _) => field.into(),
    };
    let entries = holder.entries.as_ref().map_or(Text::verbatim(""), |(class, count)| {
        let count = bytes(*count);
        match short(class) {
            "Selector" => text!(" in {count} clients", "，共 {count} 个客户端"),
            class => text!(" in {count} × {class}", "，含 {count} 个 {class}"),
        }
    });
    text!(
        "{field} holds {size} ({share} % of the live heap){entries}",
        "{field} 持有 {size}（存活对象的 {share} %）{entries}",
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

pub(crate) fn source_kind(kind: SourceKind) -> (&'static str, Text) {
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

/// The steps from a GC root to a holder.
pub(crate) fn path(holder: &Holder) -> Vec<String> {
    let thread = holder.thread.iter().map(|name| format!("thread \"{name}\""));
    let steps = holder.path.iter().skip(thread.len()).map(|step| short_step(step));
    thread.chain(steps).collect()
}

/// Names the topic, client or group that has most of a holder's examined entries.
pub(crate) fn main_source(sources: &Sources) -> Option<Text> {
    let first = sources.largest.first().filter(|first| first.entries * 2 >= sources.examined)?;
    let name = named(&(sources.kind, first.name.clone()));
    Some(text!("Most entries are for the {name}.", "多数条目属于{name}。"; name))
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
