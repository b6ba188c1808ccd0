//! Describes a holder of the heap in sentences: its size, its measured facts, and the threads that drain it.

use crate::catalog::condition::Condition;
use crate::catalog::is_jdk;
use crate::format::{exact, human, percent};
use crate::graph::{Clients, FailedThread, Holder, OnStack, SourceKind, Sources, Workers, short, short_step};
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
        let count = exact(*count);
        match short(class) {
            "Selector" => text!(" in {count} clients", "，共 {count} 个客户端"),
            class => text!(" in {count} × {class}", "，含 {count} 个 {class}"),
        }
    });
    text!(
        "{field} holds {size} ({share} % of the live heap){entries}",
        "{field} 持有 {size}（存活对象的 {share} %）{entries}",
        size = human(holder.bytes),
        share = percent(holder.bytes, live_bytes);
        field, entries
    )
}

/// The measured facts of a holder, each as a sentence. They do not depend on its row.
pub(crate) fn facts(holder: &Holder, failed: Option<&FailedThread>) -> Vec<Text> {
    let owner = holder
        .owner
        .as_ref()
        .map(named)
        .map(|name| text!("It belongs to the {name}.", "它属于{name}。"; name));
    let is_named = holder.within.is_some() || holder.owner.is_some();
    let sample = holder.sources.as_ref().filter(|all| all.examined > 1 || !is_named);
    let metrics = holder.metric_group.as_ref().map(|group| {
        text!("The largest group of these metrics is \"{group}\".", "这些指标中最大的一组是 \"{group}\"。")
    });
    let stack = holder.on_stack.as_ref().map(|place| on_stack(place, failed));
    // What ends with an operation is explained by that operation, whatever it consists of.
    let (first, last) = if holder.operation().is_some() { (stack, None) } else { (None, stack) };
    let (source, clients) = (sample.and_then(main_source), clients(&holder.clients));
    let outgrows = holder.meets(&Condition::OutgrowsOwners).then(|| {
        text!(
            "It has far more entries than the process has partitions and connections, so either Kafka leaks them or the load creates that many.",
            "其条目数远多于进程的分区和连接：要么是 Kafka 泄漏了它们，要么是负载确实产生了这么多。"
        )
    });
    let outgrows = outgrows.filter(|_| holder.fitting_row().is_none());
    let all = [
        first,
        clients,
        outgrows,
        descent(holder),
        owner,
        source,
        metrics,
        waiting(holder),
        nested(holder),
        last,
        holder.compared.as_ref().map(super::entries::describe),
    ];
    all.into_iter().flatten().collect()
}

/// Says which entry has most of the bytes, and what multiplies in it.
fn descent(holder: &Holder) -> Option<Text> {
    let (entry, inner) = holder.levels.descent()?;
    let entry = match holder.within.as_ref().map(named) {
        Some(name) => text!("The {name}", "{name} "; name),
        None if entry.are_entries => text!("One {class}", "一个 {class} ", class = short(&entry.class)),
        None => return None,
    };
    Some(text!(
        "{entry} has most of the bytes: {count} × {class} in {field}.",
        "{entry}占了大部分字节：{field} 中的 {count} 个 {class}。",
        count = exact(inner.count),
        class = short(&inner.class),
        field = short_step(&inner.field); entry
    ))
}

/// Says what multiplies in each of several entries.
fn nested(holder: &Holder) -> Option<Text> {
    let (outer, inner) =
        holder.levels.inside.first().filter(|first| first.is_spread).zip(holder.levels.inner())?;
    Some(text!(
        "Below each {outer}, {field} has about {each} × {class}.",
        "每个 {outer} 之下的 {field} 约有 {each} 个 {class}。",
        outer = short(&outer.class),
        field = short_step(&inner.field),
        each = exact(inner.each),
        class = short(&inner.class)
    ))
}

fn clients(clients: &Clients) -> Option<Text> {
    let (open, closed) = (exact(clients.open), exact(clients.closed));
    let state = text!(
        "It has {open} open and {closed} closed clients",
        "其中的客户端有 {open} 个打开、{closed} 个已关闭"
    );
    let keeper = match (clients.keeper.as_deref().map(short_step), clients.framework) {
        (Some(field), Some(framework)) => {
            text!("; {framework} keeps them in {field}", "；{framework} 把它们保存在 {field} 中")
        }
        (Some(field), None) => text!("; {field} keeps them", "；它们由 {field} 持有"),
        (None, Some(framework)) => text!(
            "; no field refers to them, and {framework} may have created them",
            "；没有字段引用它们，它们可能由 {framework} 创建"
        ),
        (None, None) => "".into(),
    };
    (clients.open + clients.closed > 1).then(|| text!("{state}{keeper}.", "{state}{keeper}。"; state, keeper))
}

fn on_stack(place: &OnStack, failed: Option<&FailedThread>) -> Text {
    let method = short_step(&place.method);
    let input = failed.filter(|thread| place.threads.is_none() || thread.stack.contains(&place.method));
    let input = input.and_then(working_on);
    let Some((count, name)) = &place.threads else {
        let input = input.map_or("".into(), |input| text!(", for {input}", "，当时在处理{input}"; input));
        return text!("Only the failed thread holds it, in {method}{input}.", "只有失败的线程持有它，位于 {method}{input}。"; input);
    };
    let threads = match (count, name) {
        (1, Some(name)) => text!("the thread \"{name}\"", "线程 \"{name}\" "),
        (1, None) => text!("one thread", "一个线程"),
        _ => text!("{count} threads at once", "{count} 个线程同时"),
    };
    let input = input.map_or(
        "".into(),
        |input| text!("; the failed one was working for {input}", "；失败的线程当时在处理{input}"; input),
    );
    text!(
        "Only local variables hold it, in {method}, which ran in {threads}{input}.",
        "只有局部变量持有它：{threads}在执行 {method}{input}。"; threads, input
    )
}

/// The input of the failed thread, as in `the topic "orders", connector "archive" and a record of 5 MiB`.
pub(crate) fn working_on(thread: &FailedThread) -> Option<Text> {
    let names: Vec<_> = thread.subjects.iter().map(named).collect();
    let names = (!names.is_empty())
        .then(|| Text::join(&names, ", ", "、"))
        .map(|names| text!("the {names}", "{names}"; names));
    let record = thread.record.map(|(record_bytes, place)| match (human(record_bytes), place) {
        (size, Some([partition, offset])) => text!(
            "a record of {size} (partition {partition}, offset {offset})",
            "一条 {size} 的记录（分区 {partition}，位移 {offset}）"
        ),
        (size, None) => text!("a record of {size}", "一条 {size} 的记录"),
    });
    names.into_iter().chain(record).reduce(|names, record| Text::join([&names, &record], " and ", "的"))
}

/// Says what the threads that drain a queue were waiting for.
fn waiting(holder: &Holder) -> Option<Text> {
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
    let name = name.as_ref().map_or(String::new(), |name| format!(" \"{name}\""));
    Some(text!(
        "The queue's thread{name} {state} in {callers}{more}.",
        "该队列的线程{name} {state}，位于 {callers}{more}。"; state, more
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
        SourceKind::Thread => ("thread", text!("thread", "线程")),
        SourceKind::Task => ("task", text!("task", "任务")),
        SourceKind::Node => ("node", text!("node", "节点")),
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
fn main_source(sources: &Sources) -> Option<Text> {
    let first = sources.largest.first().filter(|first| first.entries * 2 >= sources.examined)?;
    let name = named(&(sources.kind, first.name.clone()));
    Some(text!("Most entries are for the {name}.", "多数条目属于{name}。"; name))
}

/// Describes the sources of a holder's entries, as in "The 1,000 largest entries by topic: "orders" (990, 30 MiB)."
pub(crate) fn sources(sources: &Sources) -> Text {
    let largest = sources.largest.iter();
    let list: Vec<_> = largest
        .map(|source| format!("\"{}\" ({}, {})", source.name, exact(source.entries), human(source.bytes)))
        .collect();
    let (kind, count, list) = (source_kind(sources.kind).1, exact(sources.examined), list.join(", "));
    if sources.is_sample {
        return text!("A sample of {count} entries by {kind}: {list}.", "{count} 个条目的样本按{kind}划分：{list}。"; kind);
    }
    text!("The {count} largest entries by {kind}: {list}.", "最大的 {count} 个条目按{kind}划分：{list}。"; kind)
}
