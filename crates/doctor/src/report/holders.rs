//! Reports the objects that hold most of a heap, as a report section and as JSON.

use serde_json::{Value, json};

use super::model::{Block, Cell, Chart, Kind, Note, Section, Table, Tone};
use crate::catalog::condition::Input;
use crate::causes::describe::{facts, path, source_kind};
use crate::format::{exact, human};
use crate::graph::{FailedThread, Field, HeapUse, Holder, Level, short, short_step};
use crate::language::{Language, Text, text};

/// The number of heap holders that a report lists. The JSON output has all of them.
const ROWS: usize = 5;
/// The number of heap holders for which a report shows the reference path.
const PATHS: usize = 3;
/// The number of frames of the failed thread that a report shows.
const FRAMES: usize = 16;

/// A path or a stack, with one step on each line.
fn steps(title: Text, steps: impl IntoIterator<Item = String>, more: usize) -> Block {
    let rows = steps.into_iter().map(|step| vec![Cell::Part(step.into())]).collect();
    Block::Table(Table { heads: vec![(Kind::Words, title)], rows, more: more as u64 })
}

fn stack(thread: &FailedThread) -> Block {
    let name = thread.name.as_ref().map_or(String::new(), |name| format!(" \"{name}\""));
    let frames = thread.stack.iter().take(FRAMES).map(|frame| short_step(frame));
    steps(text!("failed thread{name}", "失败的线程{name}"), frames, thread.stack.len().saturating_sub(FRAMES))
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
            Cell::Text(human(holder.bytes).into()),
            Cell::Share(holder.bytes as f64 / holders.live_bytes.max(1) as f64),
            Cell::Text(human(holder.retained_bytes).into()),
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
        blocks.push(steps(text!("path {rank}", "路径 {rank}"), path(holder), 0));
        if holder.bytes >= holders.live_bytes / 10 {
            let classes = holder.classes.iter().map(|class| {
                format!("{} × {} ({})", exact(class.objects), short(&class.name), human(class.bytes))
            });
            let classes = classes.collect::<Vec<_>>().join(", ");
            blocks.push(note(
                Tone::Plain,
                text!("largest classes in holder {rank}: {classes}", "持有者 {rank} 中最大的类：{classes}"),
            ));
            let facts = Text::join(&facts(holder, holders.failed_thread.as_ref()), " ", "");
            blocks.extend((!facts.en.is_empty()).then(|| note(Tone::Plain, facts)));
        }
    }
    blocks.extend(holders.failed_thread.iter().map(stack));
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

fn facts_json(holder: &Holder) -> Value {
    let level = |level: &Level| json!({ "field": level.field, "class": level.class, "objects": level.count, "each": level.each });
    let stack = holder.on_stack.as_ref().filter(|place| place.threads.is_none()).map(|place| {
        let input = place.input.map(|input| match input {
            Input::Record => "record",
            Input::Batch => "batch",
            Input::Request => "request",
        });
        json!({ "method": place.method, "input": input })
    });
    let compared = holder.compared.as_ref().map(|it| {
        let field = |it: &Field| {
            json!({ "path": it.path, "values": it.values, "name": it.name, "array_bytes": it.array_bytes, "copied": it.is_copied })
        };
        let fields: Vec<_> = it.fields.iter().map(field).collect();
        json!({ "class": it.class, "objects": it.count, "sampled": it.sampled, "copies": it.copies.is_some(), "fields": fields })
    });
    let clients = &holder.clients;
    json!({
        "multiplies": holder.levels.all().filter(|level| level.multiplies()).map(level).collect::<Vec<_>>(),
        "clients": { "open": clients.open, "closed": clients.closed, "keeper": clients.keeper, "framework": clients.framework },
        "compared": compared,
        "failed_stack": stack,
        "metric_group": holder.metric_group,
    })
}

fn holder_json(holder: &Holder, live_bytes: u64, language: Language) -> Value {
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
        "kind": holder.fitting_row().or(holder.known).unwrap_or(holder.row()).id,
        "cause": holder.fitting_row().map(|row| row.cause[usize::from(language == Language::Chinese)]),
        "facts": facts_json(holder),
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
        .flat_map(|found| found.largest.iter().map(|holder| holder_json(holder, found.live_bytes, language)));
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
