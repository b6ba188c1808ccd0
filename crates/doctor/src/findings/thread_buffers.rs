//! The threads' temporary buffers fill direct memory: which threads hold how much, what determines the sizes, and what each
//! fix frees.

use super::{
    CAP_BYTES, Dump, Facts, Finding, Fix, Model, Proof, Severity, TRANSFER_BYTES, Text, decode_size, exact,
    human, text,
};
use crate::account::{Account, Class, Group, ThreadUse};
use crate::evidence::ThreadRole;
use crate::fixes::To;
use crate::heap::{Books, Heap, Held};

/// Most thread groups that are listed.
const GROUPS: usize = 8;
/// Most thread groups that the title names.
const HEADLINE_GROUPS: usize = 3;
/// The bytes by which a request that a network thread reads exceeds the batch that the handler writes, because of its header.
const HEADER_BYTES: std::ops::RangeInclusive<u64> = 32..=512;

pub(super) fn find(model: &Model<'_>) -> Vec<Finding> {
    let facts = model.facts;
    facts.dumps.iter().filter_map(|dump| finding(model, dump)).collect()
}

/// Bytes that threads cache, plus those of I/O calls in progress, which are cached afterwards.
pub(super) fn kept_or_used(account: &Account) -> u64 {
    account.sum(Class::Cached).bytes.saturating_add(account.sum(Class::InFlight).bytes)
}

/// Says what becomes of the cached buffers, and whether a higher limit helps.
pub(super) fn outlook(model: &Model<'_>) -> Text {
    match (
        crate::fixes::allow_transfers(model),
        crate::model::agent::window(model.facts).map(|window| human(window.value)),
    ) {
        (Some((sentence, _)), _) => sentence,
        (None, Some(size)) => text!(
            "The agent's window of {size} is now on, so each thread frees its large buffers at its next I/O.",
            "agent 的窗口（{size}）现已启用，每个线程会在下一次 I/O 时释放其大缓冲区。"
        ),
        (None, None) => text!(
            "A GC does not free cached buffers, and a higher limit helps only if it holds every thread's largest transfer.",
            "GC 不会释放缓存的缓冲区；只有容纳得下每个线程的最大传输，提高上限才有效。"
        ),
    }
}

/// The bytes of the threads' cached buffers that are larger than `cap`, which a cap of that size would avoid.
pub(super) fn above(heap: &Heap, cap: u64) -> u64 {
    heap.allocations
        .iter()
        .filter(|allocation| matches!(allocation.held, Held::Cached(_)) && allocation.books != Books::Mapped)
        .filter(|allocation| allocation.capacity > cap)
        .map(|allocation| allocation.bytes)
        .sum()
}

fn finding(model: &Model<'_>, dump: &Dump<'_>) -> Option<Finding> {
    let facts = model.facts;
    let Account { whole_bytes, limit_bytes, .. } = *dump.account;
    let in_flight = dump.account.sum(Class::InFlight);
    let mut cached = dump.account.sum(Class::Cached);
    cached.bytes = kept_or_used(dump.account);
    cached.count += in_flight.count;
    if cached.bytes == 0 || cached.bytes < whole_bytes / 2 {
        return None;
    }
    // The severity depends on how close the cached buffers alone come to the direct memory limit. A healthy broker caches
    // little.
    let limit = limit_bytes.or(facts.limit.as_ref().map(|limit| limit.value.0));
    if limit.is_some_and(|limit| cached.bytes < limit / 100) {
        return None;
    }
    let share = limit.map(|limit| u128::from(cached.bytes) * 100 / u128::from(limit.max(1)));
    let severity = match share {
        Some(50..70) => Severity::Warning,
        Some(70..) => Severity::Critical,
        _ => Severity::Note,
    };
    let percent = u128::from(cached.bytes) * 100 / u128::from(whole_bytes.max(1));
    let (bytes, size, count) = (exact(cached.bytes), human(cached.bytes), exact(cached.count));
    let mut evidence: Vec<Proof> = Vec::new();
    // List only the thread groups that hold at least 1 % as much buffer memory as the first group in the dump's breakdown.
    let least = dump.account.groups.first().map_or(0, |group| group.spread.sum / 100).max(1);
    for group in dump.account.groups.iter().filter(|group| group.spread.sum >= least).take(GROUPS) {
        let says = {
            let label = group.label();
            text!(
                "{label}: {count} of {threads} threads, {sum} bytes ({size}), largest {max}",
                "{label}：{threads} 个线程中的 {count} 个，共 {sum} 字节（{size}），最大 {max}",
                count = group.spread.count,
                threads = group.threads,
                sum = exact(group.spread.sum),
                size = human(group.spread.sum),
                max = exact(group.spread.max);
                label
            )
        };
        evidence.push(dump.proof(says));
    }
    let explained = explain(facts, dump, &mut evidence);
    let uncounted = dump.account.uncounted_temporary.bytes;
    let books = if uncounted > 0 {
        let uncounted = exact(uncounted);
        text!(
            " Of this, {uncounted} bytes are outside the direct pool and its limit (JDK 24 and later).",
            "其中 {uncounted} 字节不在任何池中，也不受任何上限约束（JDK 24 及以后）。"
        )
    } else {
        text!("", "")
    };
    let under_way = match in_flight.bytes {
        0 => text!("", ""),
        bytes => text!(
            " Of this, {bytes} bytes are in I/O calls in progress and will be cached afterwards.",
            "其中 {bytes} 字节正在传输中，之后同样会被保留。",
            bytes = exact(bytes)
        ),
    };
    let all: Vec<Text> = [under_way, books].into_iter().chain(explained).collect();
    let more = Text::join(&all, "", "");
    let title = text!(
        "Threads cache {size} ({bytes} bytes) of direct memory in {count} buffers, {percent} % of the memory held",
        "线程在 {count} 个缓冲区中保留了 {size}（{bytes} 字节）直接内存，占 {percent} %"
    );
    Some(Finding {
        id: "thread-buffers",
        severity,
        title: match severity {
            Severity::Note => title,
            _ => {
                let groups = Text::join(&largest_groups(facts, dump.account), "; ", "；");
                let outlook = outlook(model);
                text!("{title}: {groups}. {outlook}", "{title}：{groups}。{outlook}"; title, groups, outlook)
            }
        },
        cause: text!(
            "The JDK caches the largest temporary buffer that each thread has used for I/O on a heap buffer. \
             Garbage collection cannot free it while the thread lives.{more}",
            "每个线程都会保留它读写堆缓冲区时用过的最大临时缓冲区；线程存活期间任何回收都不会释放它。{more}"; more
        ),
        evidence,
        remedies: remedies(model, dump.heap, dump.account),
    })
}

/// The groups of threads that hold the most, each with its share and its settings.
fn largest_groups(facts: &Facts<'_>, account: &Account) -> Vec<Text> {
    let is_large =
        |(index, group): &(usize, &Group)| *index == 0 || group.spread.sum >= account.whole_bytes / 20;
    let plan = facts.plan(None);
    let describe = |group: &Group| {
        let mut terms = plan.iter().flat_map(|plan| &plan.terms);
        let term = terms.find(|term| term.role == group.role && term.listener == group.listener);
        let settings = group.role.settings().map_or("".into(), |[threads, size]| {
            let count =
                term.filter(|term| term.threads_from.en.starts_with(threads) && !facts.assumes(threads));
            let count = count.map_or(threads.into(), |term| term.threads_from.clone());
            // A topic may admit larger batches than the broker's setting does.
            let is_by_topic =
                group.role == ThreadRole::RequestHandler && facts.setting(size) < group.spread.max;
            let known = term
                .map(|term| &term.size_from)
                .filter(|from| from.en.split_once('=').is_some_and(|(name, _)| !facts.assumes(name)));
            let limit = match is_by_topic {
                true => text!("a topic's max.message.bytes", "主题的 max.message.bytes"),
                false => known.map_or(size.into(), Text::clone),
            };
            text!(" ({count}, {limit})", "（{count}，{limit}）"; count, limit)
        });
        let role = group.role.counted(group.spread.count);
        let name = match (&group.listener, &group.pattern) {
            (Some(listener), _) => text!("{role} of {listener}", "{listener} 的{role}"; role),
            (None, None) => role,
            (None, Some(_)) => group.label(),
        };
        text!(
            "{share} % in {count} {name} × up to {each}{settings}",
            "{count} 个{name} × 至多 {each}，占 {share} %{settings}",
            share = crate::format::percent(group.spread.sum, account.whole_bytes),
            count = group.spread.count,
            each = human(group.spread.max);
            name, settings
        )
    };
    account
        .groups
        .iter()
        .enumerate()
        .take(HEADLINE_GROUPS)
        .filter(is_large)
        .map(|(_, group)| describe(group))
        .collect()
}

/// Explains the sizes of cached buffers that match a request or a broker setting.
fn explain(facts: &Facts<'_>, dump: &Dump<'_>, evidence: &mut Vec<Proof>) -> Vec<Text> {
    let mut texts: Vec<Text> = Vec::new();
    let buffers = |role: ThreadRole| -> Vec<(u64, &str)> {
        let mut found: Vec<_> = dump
            .heap
            .allocations
            .iter()
            .filter_map(|allocation| {
                let (Held::Cached(Some(thread)) | Held::InFlight(Some(thread), _)) = allocation.held else {
                    return None;
                };
                let name = dump.heap.threads.get(thread)?.name.as_deref()?;
                (ThreadRole::of_name(name) == role).then_some((allocation.capacity, name))
            })
            .collect();
        found.sort_unstable_by(|one, other| other.cmp(one));
        found
    };
    let network = buffers(ThreadRole::Network);
    // Look for a buffer whose size is the first bytes of another protocol, misread as a request size.
    let foreign = |(size, name): &(u64, &str)| Some((*size, name.to_string(), decode_size(*size)?));
    if let Some((size, name, what)) = network.iter().find_map(foreign) {
        let bytes = exact(size);
        evidence.push(dump.proof(text!("{name}: {bytes} bytes", "{name}：{bytes} 字节")));
        let same = network.iter().filter(|(size, _)| decode_size(*size).as_ref() == Some(&what)).count();
        let hex = format!("0x{size:08x}");
        texts.push(text!(
            " The size of {same} network thread buffers matches {what} ({hex}): a client sends another protocol to a plaintext \
             port, and socket.request.max.bytes allows an allocation of that size.",
            "网络线程有 {same} 个缓冲区的大小其实是 {what}（{hex}）：有人用别的协议连接明文端口，而 socket.request.max.bytes 允许照此申请内存。";
            what
        ));
    }
    let handlers = buffers(ThreadRole::RequestHandler);
    // Look for the largest request that is cached twice: by the network thread that received it, and by the handler that
    // wrote its batch.
    let twice = network.iter().find_map(|(size, network)| {
        let seen = |(batch, _): &&(u64, &str)| {
            *batch >= CAP_BYTES && size.checked_sub(*batch).is_some_and(|more| HEADER_BYTES.contains(&more))
        };
        let (batch, handler) = *handlers.iter().find(seen)?;
        Some((*size, *network, batch, handler))
    });
    if let Some((size, network, batch, handler)) = twice {
        evidence.push(dump.proof(text!(
            "{network}: {size} bytes; {handler}: {batch} bytes",
            "{network}：{size} 字节；{handler}：{batch} 字节",
            size = exact(size),
            batch = exact(batch)
        )));
        let (header, size, batch) = (size - batch, exact(size), exact(batch));
        texts.push(text!(
            " One produce request is buffered twice: {size} bytes by the thread that received it and {batch} by the thread that \
             wrote its batch. The difference is {header} bytes of headers.",
            "同一个生产请求出现两次：接收处 {size} 字节，写入其批次处 {batch} 字节，相差 {header} 字节的头部。"
        ));
    }
    let fetch =
        facts.settings().map_or(57_671_680, |settings| settings.value.number("fetch.max.bytes").value);
    let fetch = u64::try_from(fetch).unwrap_or(0);
    let readers = buffers(ThreadRole::RemoteLogReader);
    // Kafka's remote log reader keeps the first batch in a separate buffer, so the buffer for a full fetch is smaller than
    // `fetch.max.bytes` by the size of that batch.
    let full = readers.iter().filter(|(size, _)| (fetch - fetch / 20..=fetch).contains(size)).count();
    if full > 0 && full * 2 >= readers.len() {
        let (all, limit) = (readers.len(), exact(fetch));
        texts.push(text!(
            " {full} of {all} remote-log reader buffers have the size of a full fetch: fetch.max.bytes={limit} minus the first \
             batch.",
            "远程日志读取线程的 {all} 个缓冲区中有 {full} 个等于一次完整拉取：fetch.max.bytes={limit} 减去第一个批次。"
        ));
    }
    texts
}

fn remedies(model: &Model<'_>, heap: &Heap, account: &Account) -> Vec<Fix> {
    let facts = model.facts;
    let mut remedies = Vec::from_iter(crate::fixes::allow_transfers(model).map(|(_, fix)| fix));
    let above = above(heap, CAP_BYTES);
    if above > 0 {
        remedies.extend(crate::fixes::empty_caches(model, Some(above)));
    }
    // Computes the bytes that a smaller transfer size would save in the cached buffers of the threads with the given roles.
    let beyond = |roles: &[ThreadRole]| -> u64 {
        let of_role = |thread: usize| {
            let name = heap.threads.get(thread).and_then(|thread| thread.name.as_deref());
            name.is_some_and(|name| roles.contains(&ThreadRole::of_name(name)))
        };
        let cached = heap.allocations.iter().filter(|allocation| match allocation.held {
            Held::Cached(Some(thread)) => of_role(thread),
            _ => false,
        });
        cached.map(|allocation| allocation.capacity.saturating_sub(TRANSFER_BYTES)).sum()
    };
    let size = TRANSFER_BYTES;
    let reads = beyond(&[ThreadRole::RemoteLogReader]);
    if reads > 0 {
        remedies.push(
            Fix::new(
                text!(
                    "set fetch.max.bytes={size} to limit each remote read",
                    "把 fetch.max.bytes 降到 {size}：远程读取不会超过它"
                ),
                true,
            )
            .sets("fetch.max.bytes", size)
            .avoids(Some(reads))
            .caution(crate::fixes::cost_of_smaller_reads()),
        );
    }
    let requests = beyond(&[ThreadRole::Network, ThreadRole::RequestHandler]);
    if requests > 0 {
        let network = account.groups.iter().filter(|group| group.role == ThreadRole::Network);
        // With tiered storage, a network thread's cached buffer may have been sized by a response, so it does not reveal the
        // largest request.
        let cached = network.map(|group| group.spread.max).max().filter(|_| reads == 0);
        let largest = facts.largest_request().or(cached.filter(|size| decode_size(*size).is_none()));
        remedies.push(crate::fixes::limit_requests(model, size, largest).avoids(Some(requests)));
    }
    let is_large = |(_, group): &(usize, &Group)| group.spread.count > 1 && group.spread.sum >= CAP_BYTES;
    let pools = account.groups.iter().enumerate().filter(is_large);
    remedies.extend(pools.take(3).filter_map(|(index, _)| fewer_threads(facts, heap, account, index)));
    remedies.extend(fewer_listeners(facts, account));
    remedies
}

/// Recommends halving the pool of threads that is the group with this `index`.
fn fewer_threads(facts: &Facts<'_>, heap: &Heap, account: &Account, index: usize) -> Option<Fix> {
    let group = &account.groups[index];
    let [property, _] = group.role.settings()?;
    let (name, threads) = (group.label(), group.threads);
    // The operator cannot choose which threads end. At best, they are those that hold the most.
    let largest = account.threads.iter().filter(|used| used.group == index);
    let half = largest.take(threads.div_ceil(2) as usize).map(ThreadUse::bytes).sum();
    // The remote log reader pool can be resized without a restart only in later Kafka releases. The other thread pools
    // always can.
    let is_fixed = group.role == ThreadRole::RemoteLogReader;
    // The remote log reader pool starts its threads on demand, so half of the configured number can be more than the
    // threads that exist.
    let (configured, fewer) = (if is_fixed { facts.setting(property) } else { 0 }, threads / 2);
    // A node that is broker and controller has two pools of request handlers, each numbered from 0.
    let names = heap.threads.iter().filter_map(|thread| thread.name.as_deref());
    let pools = names.filter(|name| name.ends_with("kafka-request-handler-0")).count() as u64;
    let action = if group.role == ThreadRole::RequestHandler && pools > 1 {
        text!(
            "halve {property} (now {each}; the broker and the controller each have a pool of that size)",
            "把 {property} 减半（现为 {each}；Broker 与控制器各有一个这么大的线程池）",
            each = threads / pools
        )
    } else if configured > threads && !facts.assumes(property) {
        text!(
            "set {property}={fewer} (now {configured}, of which {threads} have started)",
            "设置 {property}={fewer}（现为 {configured}，其中 {threads} 个已启动）"
        )
    } else {
        text!(
            "halve {property} ({name}: {threads} threads now)",
            "把 {property} 减半（{name}：现有 {threads} 个线程）：结束的线程会归还其保留的内存"; name
        )
    };
    let remedy = Fix::new(action, is_fixed).moves(property, To::Lower).frees(Some(half));
    Some(match is_fixed {
        true => remedy.caution(text!(
            "dynamic in later Kafka 4 releases; fewer remote reads run concurrently",
            "Kafka 4 的较新版本可在运行中修改；同时进行的远程读取会变少"
        )),
        false => remedy.caution(text!(
            "the remaining threads retain their buffers, which can still grow",
            "留下的线程仍保留各自的缓冲区，并会再次涨到最大传输量"
        )),
    })
}

/// Recommends removing the listener whose network threads cache the least, because each listener has its own network
/// threads.
fn fewer_listeners(facts: &Facts<'_>, account: &Account) -> Option<Fix> {
    let is_controller = |name: &str| {
        let listeners = facts.settings().map(|settings| settings.value.listeners()).unwrap_or_default();
        listeners.iter().any(|listener| listener.is_controller && listener.name.eq_ignore_ascii_case(name))
    };
    let kept: Vec<_> = account
        .groups
        .iter()
        .filter(|group| group.role == ThreadRole::Network && group.spread.sum >= CAP_BYTES)
        .filter_map(|group| Some((group, group.listener.as_deref()?)))
        .filter(|(_, listener)| !is_controller(listener))
        .collect();
    if kept.len() < 2 {
        return None;
    }
    let (group, listener) = kept.into_iter().min_by_key(|(group, _)| group.spread.sum)?;
    let threads = group.threads;
    let remedy = Fix::new(
        text!(
            "remove the listener {listener} and its {threads} network threads",
            "取消监听器 {listener}：它的 {threads} 个网络线程随之消失"
        ),
        true,
    );
    Some(remedy.frees(Some(group.spread.sum)).caution(text!(
        "move its clients first; the other listener's threads then receive their requests",
        "须先把它的客户端迁到其他监听器；之后由那里的线程处理这些请求"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::Finding;
    use crate::findings::tests::{buffer, findings_of_dump, thread};
    use crate::fixes::Fix;

    fn heap(threads: &[(&str, u64)], limit: u64) -> Heap {
        let mut heap = Heap::default();
        for (name, bytes) in threads {
            heap.threads.push(thread(name));
            let index = heap.threads.len() - 1;
            heap.allocations.push(buffer(*bytes, Held::Cached(Some(index)), Books::Direct));
        }
        heap.statics.max_direct_bytes = Some(limit);
        heap
    }

    fn one(heap: &Heap, texts: &[&str]) -> Option<Finding> {
        findings_of_dump(heap, texts).into_iter().find(|finding| finding.id == "thread-buffers")
    }

    const NETWORK: &str = "data-plane-kafka-network-thread-1-ListenerName(SASL)-SASL_PLAINTEXT-";

    #[test]
    fn kept_buffers_are_named_by_group_with_what_each_cure_frees() {
        let names: Vec<_> = (0..4).map(|index| format!("{NETWORK}{index}")).collect();
        let mut threads: Vec<_> = names.iter().map(|name| (name.as_str(), 79_159_409)).collect();
        threads.push(("data-plane-kafka-request-handler-0", 79_159_345));
        threads.push(("main", 8192));
        let found = one(&heap(&threads, 512 << 20), &[]).unwrap();
        assert_eq!(found.severity, Severity::Critical);
        assert!(
            found.evidence[0]
                .says
                .en
                .contains("network SASL: 4 of 4 threads, 316,637,636 bytes (301.97 MiB), largest 79,159,409")
        );
        assert!(found.cause.en.contains("The difference is 64 bytes of headers"), "{found:?}");
        assert_eq!(found.remedies[0].frees_bytes, Some(4 * 79_159_409 + 79_159_345));
        let lower = found
            .remedies
            .iter()
            .find(|remedy| remedy.action.en.contains("socket.request.max.bytes"))
            .unwrap();
        assert_eq!(lower.avoids_bytes, Some(4 * (79_159_409 - (16 << 20)) + 79_159_345 - (16 << 20)));
        assert!(found.remedies.iter().any(|remedy| remedy.frees_bytes == Some(2 * 79_159_409)));
        assert!(
            !found.remedies.iter().any(|remedy| remedy.action.en.contains("listener")),
            "there is but one"
        );
    }

    #[test]
    fn a_limit_frees_nothing_and_half_of_a_pool_frees_at_most_its_largest_buffers() {
        let names = [0, 1, 2, 3].map(|index| format!("{NETWORK}{index}"));
        let sizes = [20, 160, 30, 70].map(|mib| mib << 20);
        let mut threads: Vec<_> = names.iter().map(String::as_str).zip(sizes).collect();
        threads.push(("remote-log-reader0", 50 << 20));
        let found = one(&heap(&threads, 400 << 20), &[]).unwrap();
        let frees =
            |words: &str| found.remedies.iter().find(|it| it.action.en.contains(words)).unwrap().frees_bytes;
        for limit in ["jdk.nio.maxCachedBufferSize=", "socket.request.max.bytes=", "fetch.max.bytes="] {
            assert_eq!(frees(limit), None, "{limit}");
        }
        assert_eq!((frees("attach"), frees("halve")), (Some(330 << 20), Some(230 << 20)));
    }

    #[test]
    fn calls_under_way_count_and_are_told_apart() {
        let mut heap = heap(&[("data-plane-kafka-request-handler-0", 8_388_608)], 512 << 20);
        heap.threads.push(thread(&format!("{NETWORK}0")));
        heap.allocations.push(buffer(
            300 << 20,
            Held::InFlight(Some(1), "IOUtil.read".into()),
            Books::Direct,
        ));
        let found = one(&heap, &[]).unwrap();
        assert!(
            found.title.en.contains("(322,961,408 bytes) of direct memory in 2 buffers, 100 %"),
            "{found:?}"
        );
        assert_eq!(found.severity, Severity::Warning);
        assert!(
            found.cause.en.contains("Of this, 314,572,800 bytes are in I/O calls in progress"),
            "{found:?}"
        );
        assert_eq!(found.remedies[0].frees_bytes, Some(8_388_608), "a cap does not bound what is under way");
    }

    #[test]
    fn sizes_of_another_protocol_are_named() {
        let names: Vec<_> = (0..5).map(|index| format!("{NETWORK}{index}")).collect();
        let threads: Vec<_> = names.iter().map(|name| (name.as_str(), 369_295_617)).collect();
        let found = one(&heap(&threads, 2 << 30), &[]).unwrap();
        let says = "The size of 5 network thread buffers matches a TLS ClientHello (0x16030101)";
        assert!(found.cause.en.contains(says), "{found:?}");
    }

    #[test]
    fn a_listener_less_frees_what_its_threads_keep() {
        let internal = NETWORK.replace("(SASL)", "(INTERNAL)");
        let names = [format!("{NETWORK}0"), format!("{NETWORK}1"), format!("{internal}2")];
        let sizes = [79_159_409, 79_159_409, 50_000_000];
        let threads: Vec<_> = names.iter().map(String::as_str).zip(sizes).collect();
        let found = one(&heap(&threads, 256 << 20), &[]).unwrap();
        let fewer = |found: &Finding| {
            let fewer = |remedy: &&Fix| remedy.action.en.contains("remove the listener INTERNAL");
            found.remedies.iter().find(fewer).map(|remedy| (remedy.frees_bytes, remedy.needs_restart))
        };
        assert_eq!(fewer(&found), Some((Some(50_000_000), true)), "{found:?}");
        let controller = "listeners=SASL://:1,INTERNAL://:2\ncontroller.listener.names=INTERNAL\n";
        assert_eq!(fewer(&one(&heap(&threads, 256 << 20), &[controller]).unwrap()), None);
    }

    #[test]
    fn readers_of_whole_fetches_are_explained_by_the_setting() {
        let names: Vec<_> = (0..10).map(|index| format!("remote-log-reader{index}")).collect();
        let threads: Vec<_> = names.iter().map(|name| (name.as_str(), 57_669_856)).collect();
        let found = one(&heap(&threads, 1 << 30), &[]).unwrap();
        assert!(found.cause.en.contains("10 of 10 remote-log reader buffers"), "{found:?}");
        let halve = found.remedies.iter().find(|remedy| remedy.action.en.contains("reader.threads")).unwrap();
        assert!(halve.needs_restart, "Kafka 3.9 does not change it while it runs: {halve:?}");
        let lower =
            found.remedies.iter().find(|remedy| remedy.action.en.contains("fetch.max.bytes")).unwrap();
        assert_eq!(lower.avoids_bytes, Some(10 * (57_669_856 - (16 << 20))));
        let other = one(&heap(&threads, 1 << 30), &["fetch.max.bytes=104857600\n"]).unwrap();
        assert!(!other.cause.en.contains("remote-log reader"), "{other:?}");
    }

    #[test]
    fn a_pool_of_readers_that_is_not_full_must_shrink_below_its_started_threads() {
        let names: Vec<_> = (0..18).map(|index| format!("remote-log-reader{index}")).collect();
        let threads: Vec<_> = names.iter().map(|name| (name.as_str(), 57_669_856)).collect();
        let found = one(&heap(&threads, 1 << 30), &["remote.log.reader.threads=200\n"]).unwrap();
        let fewer = found.remedies.iter().find(|remedy| remedy.action.en.contains("reader.threads")).unwrap();
        assert_eq!(fewer.action.en, "set remote.log.reader.threads=9 (now 200, of which 18 have started)");
        assert_eq!(fewer.frees_bytes, Some(9 * 57_669_856));
    }

    #[test]
    fn the_handlers_of_broker_and_controller_are_two_pools() {
        let names: Vec<_> =
            (0..16).map(|index| format!("data-plane-kafka-request-handler-{}", index % 8)).collect();
        let threads: Vec<_> = names.iter().map(|name| (name.as_str(), 50 << 20)).collect();
        let found = one(&heap(&threads, 1 << 30), &["message.max.bytes=60000000\n"]).unwrap();
        let actions = format!("{:?}", found.remedies);
        assert!(actions.contains("halve num.io.threads (now 8; the broker and the controller"), "{actions}");
        assert!(actions.contains("and message.max.bytes=15728640"), "{actions}");
    }

    #[test]
    fn little_is_a_note_and_held_memory_is_another_matter() {
        let small = heap(&[("main", 8192), ("other", 100)], 100_000);
        assert_eq!(one(&small, &[]).unwrap().severity, Severity::Note);
        assert!(one(&heap(&[("main", 8192)], 1 << 30), &[]).is_none());
        let mut held = heap(&[("main", 8192)], 1 << 30);
        held.allocations.push(buffer(900 << 20, Held::Garbage, Books::Direct));
        assert!(one(&held, &[]).is_none());
    }
}
