//! The report model: sections of sentences, tables and charts in both languages, and the account of a dump as such sections.
//! Text and HTML are both rendered from it, so they cannot disagree. The renderers format the numbers.

use crate::account::{Account, Class, Conclusion, Group, Holds, Reconciled, Spread};
use crate::graph::Icicle;
use crate::heap::{Allocation, Books, Heap, Held};
use crate::language::{Text, text};

use crate::format::{exact, human, moment, signed};

/// A report's list of thread groups may be this many times as long as its other lists. A broker has dozens of thread groups,
/// but a limit is needed because arbitrary thread names can form any number of groups.
const GROUPS_PER_ROW: usize = 4;
/// Most thread groups that a chart draws.
const BARS: usize = 40;

/// Whether a report shows a sentence as neutral, as good news or as a warning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Plain,
    Good,
    Warning,
}

/// A sentence of a report, with its tone.
#[derive(Debug, Clone)]
pub(crate) struct Note {
    pub(crate) tone: Tone,
    pub(crate) text: Text,
}

/// The kind of value in a column of a report's table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Words,
    Count,
    /// A column of exact byte counts, each with its human-readable size beside it.
    Bytes,
    /// A column of sizes. A narrow page shows all such columns of a table in one common unit.
    Sizes,
    /// Exact bytes. Terminal output omits the readable size.
    Exact,
    Share,
}

/// A cell of a table.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Cell {
    Nothing,
    Text(Text),
    /// The label of a table row that breaks down the row above it.
    Part(Text),
    Count(u64),
    Of(u64, u64),
    Bytes(u64),
    Difference(i128),
    /// A table cell that holds a fraction from 0 to 1.
    Share(f64),
}

/// A table: one column of words, then figures.
#[derive(Debug, Clone)]
pub(crate) struct Table {
    pub(crate) heads: Vec<(Kind, Text)>,
    pub(crate) rows: Vec<Vec<Cell>>,
    /// The number of rows that were omitted from the table.
    pub(crate) more: u64,
}

/// A holder of native buffers, with the reference path to the largest of those buffers.
#[derive(Debug, Clone)]
pub(crate) struct Way {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) buffers: u64,
    pub(crate) path: Vec<String>,
    /// Whether the reference path begins at a GC root.
    pub(crate) complete: bool,
}

/// One segment of a stacked bar that shows what fills direct memory.
#[derive(Debug, Clone)]
pub(crate) struct Segment {
    /// The CSS class that colours this segment of the bar.
    pub(crate) kind: &'static str,
    pub(crate) label: Text,
    pub(crate) bytes: u64,
}

/// A stacked bar in a chart, with its label.
#[derive(Debug, Clone)]
pub(crate) struct Bar {
    pub(crate) label: Text,
    pub(crate) segments: Vec<Segment>,
}

/// A chart in a report.
#[derive(Debug, Clone)]
pub(crate) enum Chart {
    /// A chart of what fills direct memory, with its limit if there is one.
    Limit { bars: Vec<Bar>, limit: Option<u64> },
    /// A chart of the bytes that each group of threads holds.
    Groups(Vec<(Text, Spread)>),
    /// A chart of byte counts before and after, side by side.
    Pairs(Vec<(Text, u64, u64)>),
    /// The paths from the GC roots to the holders of a heap.
    Icicle { icicles: Vec<Icicle>, live_bytes: u64, free_bytes: u64 },
}

/// One element of a report section, such as a note, a table or a chart.
#[derive(Debug, Clone)]
pub(crate) enum Block {
    Note(Note),
    Table(Table),
    /// A table of details, which terminal output omits.
    Details(Table),
    Chart(Chart),
    Ways(Vec<Way>, u64),
    /// A list of conclusions and whether the dump proves each, with the column headers for a table layout.
    Judged([Text; 3], Vec<Judged>),
    /// A list of values that differ between two captures, each with its name, its value before and its value after.
    Differ([Text; 3], Vec<[Text; 3]>),
}

/// An entry of a report that states something, gives a one-word verdict on it, and may give the reason.
#[derive(Debug, Clone)]
pub(crate) struct Judged {
    pub(crate) tone: Tone,
    pub(crate) word: Text,
    pub(crate) what: Text,
    /// The reason for the verdict; empty if there is nothing to add.
    pub(crate) why: Text,
}

/// One titled section of a report.
#[derive(Debug, Clone)]
pub(crate) struct Section {
    /// The section's anchor in a page.
    pub(crate) id: &'static str,
    pub(crate) title: Text,
    pub(crate) blocks: Vec<Block>,
}

/// The account of a dump as sections. Text from the dump is unescaped here; the renderers escape it.
#[derive(Debug, Clone)]
pub(crate) struct Sections {
    pub(crate) path: String,
    pub(crate) head: Vec<Note>,
    pub(crate) sections: Vec<Section>,
}

fn plain(text: Text) -> Note {
    Note { tone: Tone::Plain, text }
}

fn good(text: Text) -> Note {
    Note { tone: Tone::Good, text }
}

fn warning(text: Text) -> Note {
    Note { tone: Tone::Warning, text }
}

/// The report's label for a category of native allocations in a JVM pool.
pub(crate) fn label(class: Class, books: Books) -> Text {
    match (class, books) {
        (Class::Cached, Books::Direct) => {
            text!("cached by threads", "线程为下次 I/O 保留（缓存）")
        }
        (Class::Cached, _) => {
            text!("cached by threads, outside the JVM's pools", "线程保留，不计入 JVM 的任何池")
        }
        (Class::InFlight, Books::Direct) => text!("in I/O calls in progress", "正在进行的 I/O 调用"),
        (Class::InFlight, _) => {
            text!("in I/O calls, outside the JVM's pools", "正在进行的 I/O 调用，不计入 JVM 的任何池")
        }
        (Class::Held, _) => text!("held by objects", "由对象持有"),
        (Class::Garbage, _) => text!("garbage, not yet collected", "垃圾，待 Cleaner 释放"),
        (Class::Unknown, _) => text!("no holder found", "未找到持有者"),
        (Class::Mapped, _) => text!("mapped files", "映射文件（mmap）"),
        (Class::Image, _) => text!("JDK runtime image", "JDK 自身的模块映像"),
        (Class::Foreign, Books::Direct) => {
            text!("memory segments of automatic arenas", "自动 arena 的内存段")
        }
        (Class::Foreign, _) => text!("other native memory, memory segments", "其他堆外内存、内存段"),
    }
}

fn counted(value: u64, one: &str, many: &str, zh: &str) -> Text {
    let count = exact(value);
    let of = if value == 1 { one } else { many };
    text!("{count} {of}", "{count} {zh}")
}

fn buffers(value: u64) -> Text {
    counted(value, "buffer", "buffers", "个缓冲区")
}

fn sized(value: u64) -> Text {
    let (exact, readable) = (exact(value), human(value));
    text!("{exact} ({readable})", "{exact}（{readable}）")
}

/// A thread's name, or a substitute if the dump does not have it.
fn thread_name(heap: &Heap, index: Option<usize>) -> Text {
    match index.and_then(|index| heap.threads.get(index)) {
        Some(thread) => Text::verbatim(thread.name.as_deref().unwrap_or(&thread.class)),
        None => text!("a thread missing from the dump", "转储中没有的线程"),
    }
}

impl Sections {
    /// Replaces the sections with one sentence if native memory is nearly unused, for the report of a heap failure.
    pub(crate) fn shorten(&mut self, account: &Account) {
        let used = account.direct.found.bytes.max(account.whole_bytes);
        if used <= account.limit_bytes.map_or(1 << 20, |limit| limit / 10) {
            self.sections.clear();
            self.head.push(plain(super::headline::standing(account)));
        }
    }

    /// Builds the sections of a heap dump's report. `rows` limits the length of the lists that could be arbitrarily long.
    pub(crate) fn of(heap: &Heap, account: &Account, rows: usize) -> Self {
        let sections = [
            memory(heap, account),
            groups(account, rows * GROUPS_PER_ROW),
            owners(account, rows),
            largest(heap, account, rows),
            files(heap, rows),
            proofs(account),
        ];
        Self {
            path: heap.condition.path.display().to_string(),
            head: head(heap),
            sections: sections.into_iter().flatten().collect(),
        }
    }
}

fn head(heap: &Heap) -> Vec<Note> {
    let condition = &heap.condition;
    let packed = match condition.gzip_members {
        0 => Text::verbatim(""),
        members => text!(
            ", from {stored} of gzip in {members}",
            "，由 {stored} 的 gzip 解压（{members}）",
            stored = human(condition.stored_bytes),
            members = counted(members as u64, "member", "members", "个成员")
        ),
    };
    let virtual_threads = match heap.virtual_threads {
        0 => Text::verbatim(""),
        threads => {
            let threads = counted(threads, "virtual thread", "virtual threads", "个虚拟线程");
            text!(", {threads}", "，{threads}"; threads)
        }
    };
    let objects = counted(heap.objects, "object", "objects", "个对象");
    let classes = counted(heap.classes as u64, "class", "classes", "个类");
    let threads = counted(heap.threads.len() as u64, "thread", "threads", "个线程");
    let mut notes = vec![
        plain(text!(
            "heap dump of {size} ({exact} bytes){packed}, taken {moment}",
            "堆转储 {size}（{exact} 字节）{packed}，生成于 {moment}",
            size = human(condition.size_bytes),
            exact = exact(condition.size_bytes),
            moment = moment(condition.time_ms);
            packed
        )),
        plain(text!(
            "{objects}, {classes}, {threads}{virtual_threads}",
            "{objects}，{classes}，{threads}{virtual_threads}";
            objects, classes, threads, virtual_threads
        )),
    ];
    let mut warn = |text: Text| notes.push(warning(text));
    if let Some(missing) = condition.truncated {
        let missing = exact(missing);
        warn(text!(
            "the dump is truncated: at least {missing} bytes are missing at the end",
            "转储被截断：末尾至少缺少 {missing} 字节"
        ));
    } else if condition.end_missing {
        warn(text!(
            "the end record is missing: the dump was interrupted",
            "缺少转储的结束记录：写入时被中断"
        ));
    }
    condition.gzip_problem.iter().for_each(|problem| warn(problem.clone()));
    for problem in condition.problems.iter().take(5) {
        let what = &problem.what;
        warn(text!("at byte {at}: {what}", "第 {at} 字节处：{what}", at = exact(problem.at); what));
    }
    let more = condition.more_problems + condition.problems.len().saturating_sub(5) as u64;
    if more > 0 {
        let problems = counted(more, "problem", "problems", "个问题");
        warn(text!("{problems} more", "另有 {problems}"; problems));
    }
    if heap.torn_caches > 0 {
        let caches = counted(heap.torn_caches, "cache", "caches", "个缓存");
        warn(text!(
            "{caches} of temporary buffers report a count that differs from the buffers found",
            "{caches}自身的计数与在其中找到的缓冲区数不一致"; caches
        ));
    }
    if heap.lost_views > 0 {
        let views = counted(heap.lost_views, "view", "views", "个视图");
        warn(text!(
            "{views} of buffers missing from the dump, counted as 0 bytes",
            "{views}所属的缓冲区不在转储中，不计入"; views
        ));
    }
    if condition.names_redacted {
        warn(text!("redacted: the threads have no names", "已脱敏：线程没有名字"));
    }
    if condition.numbers_redacted {
        warn(text!(
            "redacted: all numbers are 0, so sizes are unknown",
            "已脱敏：所有数字均为 0，无法得知任何大小"
        ));
    }
    if condition.overflow {
        warn(text!(
            "too many relevant objects: the analysis is incomplete",
            "需要关注的对象过多：清单不完整"
        ));
    }
    notes
}

/// Whether a category of allocations counts towards the total that the report's percentages refer to.
fn of_whole(class: Class, books: Books) -> bool {
    books == Books::Direct || matches!(class, Class::Cached | Class::InFlight | Class::Foreign)
}

fn memory(heap: &Heap, account: &Account) -> Option<Section> {
    let mut rows = Vec::new();
    for pool in [Books::Direct, Books::None, Books::Mapped] {
        for line in account.lines.iter().filter(|line| line.books == pool) {
            let whole = account.whole_bytes;
            let share = match of_whole(line.class, pool) && whole > 0 {
                true => Cell::Share(line.sum.bytes as f64 / whole as f64),
                false => Cell::Nothing,
            };
            rows.push(vec![
                Cell::Text(label(line.class, pool)),
                Cell::Bytes(line.sum.bytes),
                Cell::Count(line.sum.count),
                share,
            ]);
        }
    }
    if heap.views > 0 {
        let views = text!("views of the above (slices, duplicates)", "以上缓冲区的视图（slice、duplicate）");
        rows.push(vec![Cell::Text(views), Cell::Bytes(0), Cell::Count(heap.views), Cell::Nothing]);
    }
    let mut blocks = Vec::new();
    blocks.extend(limit_chart(account).map(Block::Chart));
    if rows.is_empty() {
        blocks.push(Block::Note(plain(text!("none in this dump", "转储中没有记录"))));
    } else {
        let heads = vec![
            (Kind::Words, Text::verbatim("")),
            (Kind::Bytes, text!("bytes", "字节")),
            (Kind::Count, text!("buffers", "缓冲区")),
            (Kind::Share, text!("share", "占比")),
        ];
        blocks.push(Block::Table(Table { heads, rows, more: 0 }));
    }
    let direct = text!("direct pool", "直接内存池（direct）");
    let mapped = text!("mapped pool", "映射内存池（mapped）");
    let pools = [(&direct, "java.nio.Bits", &account.direct), (&mapped, "FileChannelImpl", &account.mapped)];
    let compared: Vec<_> = pools.iter().filter_map(|(name, _, pool)| difference(name, pool)).collect();
    if !compared.is_empty() {
        let heads = vec![
            (Kind::Words, text!("dump compared with JVM counters", "清单与 JVM 计数对照")),
            (Kind::Bytes, text!("found", "清单合计")),
            (Kind::Bytes, text!("counted by the JVM", "JVM 计数")),
            (Kind::Bytes, text!("difference", "差额")),
            (Kind::Count, text!("buffers found", "清单缓冲区")),
            (Kind::Count, text!("counted", "JVM 计数")),
            (Kind::Count, text!("difference", "差额")),
        ];
        blocks.push(Block::Details(Table { heads, rows: compared, more: 0 }));
    }
    for (name, source, pool) in pools {
        blocks.extend(reconciled(name, source, pool).map(Block::Note));
        if pool == &account.direct
            && source == "java.nio.Bits"
            && let (Some(limit), Some(left)) = (account.limit_bytes, account.left_bytes)
        {
            let (limit, left) = (sized(limit), sized(left));
            blocks.push(Block::Note(plain(text!(
                "limit {limit}, free {left}",
                "其上限 {limit}，剩余 {left}";
                limit, left
            ))));
        }
    }
    blocks.extend(remarks(heap, account).into_iter().map(Block::Note));
    Some(Section { id: "memory", title: text!("Native memory", "堆外内存"), blocks })
}

/// What the pools do not count, and the limits of the JDK and of Netty.
fn remarks(heap: &Heap, account: &Account) -> Vec<Note> {
    let mut notes = Vec::new();
    if account.uncounted_temporary.bytes > 0 {
        notes.push(warning(text!(
            "{bytes} bytes ({size}) of temporary buffers are outside the pool: neither its metrics nor its limit cover them",
            "{bytes} 字节（{size}）的临时缓冲区不在任何池中：指标和上限都看不到它们",
            bytes = exact(account.uncounted_temporary.bytes),
            size = human(account.uncounted_temporary.bytes)
        )));
    }
    let unheld = heap.unheld;
    if unheld.count > 0 {
        let (buffers, size) = (buffers(unheld.count), sized(unheld.bytes));
        notes.push(plain(text!(
            "not counted: {buffers} of {size}, unreferenced and without a cleaner (already freed or leaked)",
            "未计入：{buffers}共 {size}，既无 Cleaner 也无引用（已释放或已泄漏）";
            buffers, size
        )));
    }
    match heap.statics.max_cached_buffer_bytes {
        Some(limit) if limit == i64::MAX as u64 => notes.push(plain(text!(
            "jdk.nio.maxCachedBufferSize: not set, so threads cache buffers of any size",
            "jdk.nio.maxCachedBufferSize：未设置，线程会保留任意大小的缓冲区"
        ))),
        Some(limit) => {
            let limit = sized(limit);
            notes.push(plain(text!(
                "jdk.nio.maxCachedBufferSize: {limit}",
                "jdk.nio.maxCachedBufferSize：上限 {limit}";
                limit
            )));
        }
        None => {}
    }
    for (used, limit) in &heap.statics.netty {
        let show = |value: &Option<u64>| value.map_or_else(|| text!("unknown", "未知"), sized);
        let (used, limit) = (show(used), show(limit));
        notes.push(plain(text!(
            "Netty's own counter: {used}, limit {limit}",
            "Netty 自己的计数：{used}，其上限 {limit}";
            used, limit
        )));
    }
    notes
}

/// A table row that compares a pool's sum in the dump with the JVM's own counter.
fn difference(name: &Text, pool: &Reconciled) -> Option<Vec<Cell>> {
    let counted = pool.counted?;
    let (bytes, _, buffers) = pool.difference()?;
    Some(vec![
        Cell::Text(name.clone()),
        Cell::Bytes(pool.found.bytes),
        Cell::Bytes(counted.used_bytes),
        Cell::Difference(bytes),
        Cell::Count(pool.found.count),
        Cell::Count(counted.count),
        Cell::Difference(buffers),
    ])
}

/// Builds a sentence that compares the JVM's counters of a buffer pool with the buffers found in the heap dump.
fn reconciled(name: &Text, source: &str, pool: &Reconciled) -> Option<Note> {
    let counted = pool.counted?;
    let (difference, _, more) = pool.difference()?;
    let same = difference == 0 && more == 0;
    let verdict = match same {
        true => text!("matches the buffers found", "与清单一致"),
        false => text!(
            "differs from the buffers found by {difference} bytes and {more} buffers",
            "与清单相差 {difference} 字节、{more} 个缓冲区",
            difference = signed(difference),
            more = signed(more)
        ),
    };
    let buffers = buffers(counted.count);
    let text = text!(
        "{name}: {bytes} bytes ({size}) in {buffers} according to {source}: {verdict}",
        "{name}：{source} 计 {buffers}，{bytes} 字节（{size}）：{verdict}",
        bytes = exact(counted.used_bytes),
        size = human(counted.used_bytes);
        name, buffers, verdict
    );
    Some(if same { good(text) } else { warning(text) })
}

fn limit_chart(account: &Account) -> Option<Chart> {
    let segments = |pool: Books| -> Vec<Segment> {
        let lines = account.lines.iter().filter(|line| line.books == pool && of_whole(line.class, pool));
        lines
            .filter(|line| line.sum.bytes > 0)
            .map(|line| Segment {
                kind: line.class.name(),
                label: label(line.class, pool),
                bytes: line.sum.bytes,
            })
            .collect()
    };
    let mut direct = segments(Books::Direct);
    let missing = account.direct.difference().map_or(0, |(bytes, _, _)| bytes);
    if let Some(bytes) = u64::try_from(missing).ok().filter(|bytes| *bytes > 0) {
        let label = text!("counted by the JVM, not found", "JVM 已计数但转储中没有");
        direct.push(Segment { kind: "missing", label, bytes });
    }
    let used: u64 = direct.iter().map(|segment| segment.bytes).sum();
    if let Some(left) = account.limit_bytes.and_then(|limit| limit.checked_sub(used)).filter(|left| *left > 0)
    {
        direct.push(Segment {
            kind: "left",
            label: text!("free below the limit", "距上限剩余"),
            bytes: left,
        });
    }
    // Leave allocations outside the JVM's pools out of the chart if they are under a thousandth of the direct pool's size.
    // They still appear in the table.
    let mut others = segments(Books::None);
    let beside = account.limit_bytes.unwrap_or(0).max(used);
    if others.iter().map(|segment| segment.bytes).sum::<u64>() < beside / 1_000 {
        others.clear();
    }
    let bars = [
        (text!("in the direct pool", "计入直接内存池"), direct),
        (text!("outside the pool and its limit", "不计入任何池，也不受上限约束"), others),
    ];
    let bars: Vec<_> = bars
        .into_iter()
        .filter(|(_, segments)| !segments.is_empty())
        .map(|(label, segments)| Bar { label, segments })
        .collect();
    (!bars.is_empty()).then_some(Chart::Limit { bars, limit: account.limit_bytes.filter(|limit| *limit > 0) })
}

fn groups(account: &Account, limit: usize) -> Option<Section> {
    let mut all = account.groups.iter().filter(|group| group.buffers > 0);
    let shown: Vec<&Group> = all.by_ref().take(limit).collect();
    let left = all.count() as u64;
    let rows: Vec<_> = shown
        .iter()
        .map(|group| {
            let Spread { count, min, p50, p95, max, sum } = group.spread;
            vec![
                Cell::Text(group.label()),
                Cell::Of(count, group.threads),
                Cell::Bytes(min),
                Cell::Bytes(p50),
                Cell::Bytes(p95),
                Cell::Bytes(max),
                Cell::Bytes(sum),
                Cell::Share(group.share),
            ]
        })
        .collect();
    let mut blocks = Vec::new();
    if !rows.is_empty() {
        let bars = shown.iter().take(BARS).map(|group| (group.label(), group.spread)).collect();
        blocks.push(Block::Chart(Chart::Groups(bars)));
        let heads = vec![
            (Kind::Words, Text::verbatim("")),
            (Kind::Count, text!("threads", "线程数")),
            (Kind::Sizes, text!("min", "最小")),
            (Kind::Sizes, Text::verbatim("P50")),
            (Kind::Sizes, Text::verbatim("P95")),
            (Kind::Sizes, text!("max", "最大")),
            (Kind::Bytes, text!("sum", "合计")),
            (Kind::Share, text!("share", "占比")),
        ];
        blocks.push(Block::Table(Table { heads, rows, more: left }));
    }
    for group in account.groups.iter().filter(|group| group.with_cache > group.spread.count).take(limit) {
        let more = group.with_cache - group.spread.count;
        let (name, count) = (group.label(), exact(more));
        let have = if more == 1 { "has" } else { "have" };
        blocks.push(Block::Note(plain(text!(
            "{name}: {count} more used a buffer earlier and {have} none now",
            "{name}：另有 {count} 个线程曾申请过缓冲区，现已没有";
            name
        ))));
    }
    let title = text!("Threads and their temporary buffers", "线程及其临时缓冲区");
    (!blocks.is_empty()).then_some(Section { id: "threads", title, blocks })
}

fn owners(account: &Account, rows: usize) -> Option<Section> {
    let mut owners =
        account.owners.iter().filter(|owner| owner.class != Class::Mapped && owner.class != Class::Image);
    let shown: Vec<_> = owners
        .by_ref()
        .take(rows)
        .map(|owner| Way {
            name: owner.name.clone(),
            bytes: owner.sum.bytes,
            buffers: owner.sum.count,
            path: owner.path.clone(),
            complete: owner.complete,
        })
        .collect();
    let blocks = vec![Block::Ways(shown.clone(), owners.count() as u64)];
    let title = text!("Held by objects", "由对象持有");
    (!shown.is_empty()).then_some(Section { id: "owners", title, blocks })
}

fn largest(heap: &Heap, account: &Account, rows: usize) -> Option<Section> {
    let cells = |allocation: &Allocation| {
        let who = match &allocation.held {
            Held::Cached(index) => thread_name(heap, *index),
            Held::InFlight(index, frame) => {
                let name = thread_name(heap, *index);
                text!("{name} in {frame}", "{name}，正在 {frame}"; name)
            }
            Held::Objects(holder) => Text::verbatim(&*holder.owner),
            Held::Garbage => text!("garbage", "垃圾"),
            Held::Unknown => text!("no holder found", "未找到持有者"),
        };
        let last = match allocation.held {
            Held::Cached(_) => Cell::Text(Text::verbatim(human(allocation.limit))),
            _ => Cell::Nothing,
        };
        vec![Cell::Text(who), Cell::Bytes(allocation.capacity), last]
    };
    let all = account.largest.iter().filter_map(|index| heap.allocations.get(*index));
    let rows: Vec<_> = all.take(rows).map(cells).collect();
    if rows.is_empty() {
        return None;
    }
    let heads = vec![
        (Kind::Words, Text::verbatim("")),
        (Kind::Bytes, text!("bytes", "字节")),
        (Kind::Count, text!("last use", "上次使用")),
    ];
    let more = account.largest.len().saturating_sub(rows.len()) as u64;
    let blocks = vec![Block::Table(Table { heads, rows, more })];
    Some(Section { id: "largest", title: text!("Largest buffers", "最大的缓冲区"), blocks })
}

fn files(heap: &Heap, rows: usize) -> Option<Section> {
    let mut maps: Vec<_> =
        heap.allocations.iter().filter(|allocation| allocation.books == Books::Mapped).collect();
    maps.sort_by_key(|map| std::cmp::Reverse(map.bytes));
    let cells = |map: &&Allocation| {
        let name = match (&map.file, &map.held) {
            (Some(file), _) => Text::verbatim(file.as_str()),
            (None, Held::Objects(holder)) => {
                let owner = &holder.owner;
                text!("held by {owner}", "由 {owner} 持有")
            }
            (None, _) => text!("garbage, or holder unknown", "由垃圾或未知对象持有"),
        };
        vec![Cell::Text(name), Cell::Bytes(map.bytes)]
    };
    let shown: Vec<_> = maps.iter().take(rows).map(cells).collect();
    if shown.is_empty() {
        return None;
    }
    let heads = vec![(Kind::Words, Text::verbatim("")), (Kind::Bytes, text!("bytes", "字节"))];
    let more = maps.len().saturating_sub(shown.len()) as u64;
    let blocks = vec![Block::Table(Table { heads, rows: shown, more })];
    Some(Section { id: "files", title: text!("Mapped files", "映射文件"), blocks })
}

fn proofs(account: &Account) -> Option<Section> {
    let judged = |conclusion: &Conclusion| {
        let (tone, word) = match conclusion.holds {
            Holds::Yes => (Tone::Good, text!("yes", "能")),
            Holds::AtLeast => (Tone::Warning, text!("at least", "至少")),
            Holds::No => (Tone::Warning, text!("no", "不能")),
        };
        Judged { tone, word, what: conclusion.what.clone(), why: conclusion.why.clone() }
    };
    let proofs: Vec<_> = account.conclusions.iter().map(judged).collect();
    let title = text!("What this dump proves", "此转储能证明什么");
    let heads = [text!("claim", "内容"), text!("proven", "能否证明"), text!("reason", "依据")];
    (!proofs.is_empty()).then_some(Section {
        id: "proofs",
        title,
        blocks: vec![Block::Judged(heads, proofs)],
    })
}

/// Returns the note below a truncated list in a report, which says that `count` more entries exist.
pub(crate) fn more(count: u64) -> Text {
    let count = exact(count);
    text!("and {count} more (--format json lists all)", "另有 {count} 项（--format json 列出全部）")
}
