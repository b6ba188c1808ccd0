//! Checks the doctor's own memory use: it grows only slightly with each buffer in a dump, and stays below a fixed limit for
//! a hostile dump. These tests have their own process and run one at a time, because they count all allocations.

#[path = "doctor/dumps/writer.rs"]
#[allow(dead_code, reason = "other shapes are for other tests")]
mod writer;

use std::alloc::System;
use std::io::Write;
use std::path::Path;

use weir_budget::{CountingAllocator, allocated_bytes, peak_allocated_bytes, reset_peaks};
use weir_doctor::account::{Account, Class};
use weir_doctor::diagnosis::Diagnosis;
use weir_doctor::evidence::{Bundle, Scope};
use weir_doctor::heap::{Heap, Options, Progress};
use weir_doctor::hprof::Origin;
use weir_doctor::{DoctorError, graph};
use weir_testkit::WithoutHarness;
use writer::{CACHED, GARBAGE, IN_FLIGHT, LEAKED, Shape, Value, Writer, broker};

#[global_allocator]
static ALLOCATOR: WithoutHarness<CountingAllocator<System>> = WithoutHarness(CountingAllocator::new(System));

const BUFFERS: usize = 40_000;
/// The doctor's fixed memory allowance: the read buffers and tables of two threads and the classes.
const FIXED_BYTES: u64 = 8 << 20;
const BYTES_EACH: u64 = 400;

/// Reads a dump as for a failure of direct memory.
fn read_native(origin: &Origin, options: &Options) -> Result<Heap, DoctorError> {
    Ok(graph::read(origin, options, |_, _| false, &Progress::default(), &|_| ())?.0)
}

/// A dump of the synthetic broker with many extra buffers, half of them in a list and half in an array.
fn with_many() -> Vec<u8> {
    use Value::{Int, Long, Ref};
    let mut w = broker(8);
    let (mut first, mut elements) = (0, Vec::new());
    for number in 0..BUFFERS {
        let (id, cleaner, thunk) = (w.new_id(), w.new_id(), w.new_id());
        let (size, address) = (100 + number as u64 % 9, (number as u64 + 1) << 16);
        w.instance(
            thunk,
            "java/nio/DirectByteBuffer$Deallocator",
            &[Int(size as u32), Long(size), Long(address)],
        );
        w.instance(cleaner, "sun/misc/Cleaner", &[Ref(0), Ref(0), Ref(thunk), Ref(0), Ref(id)]);
        let own = [Ref(cleaner), Ref(0), Ref(0), Ref(0), Long(address)];
        let sizes = [Int(size as u32), Int(size as u32), Int(0), Int(u32::MAX)];
        w.instance(id, "java/nio/DirectByteBuffer", &[&own[..], &sizes].concat());
        if number % 2 == 0 {
            let node = w.new_id();
            first = w.instance(node, "app/Node", &[Ref(id), Ref(first)]);
        } else {
            elements.push(id);
        }
    }
    let array = w.new_id();
    w.class("[Ljava/lang/Object;", "java/lang/Object", &[], &[]);
    w.array(array, "[Ljava/lang/Object;", &elements);
    w.class("app/Many", "java/lang/Object", &[], &[("LIST", Ref(first)), ("ARRAY", Ref(array))]);
    w.finish(Shape { segment: Some(1_000), ..Shape::JDK_17 })
}

/// The most memory that the class tables of a hostile dump may take.
const HOSTILE_BYTES: u64 = 64 << 20;

/// A hostile dump: classes that inherit a million fields each, and very many symbols and static fields that look relevant.
fn hostile() -> Vec<u8> {
    let mut w = Writer::new(4);
    let names: Vec<String> = (0..65_535).map(|number| format!("f{}", number % 100)).collect();
    let fields: Vec<(&str, u8)> = names.iter().map(|name| (name.as_str(), 2)).collect();
    w.class("java/lang/Object", "", &[], &[]);
    for depth in 0..15 {
        let parent = if depth == 0 { "java/lang/Object".into() } else { format!("deep/C{}", depth - 1) };
        w.class(&format!("deep/C{depth}"), &parent, &fields, &[]);
    }
    let statics = vec![("size", Value::Long(1)); 65_535];
    for number in 0..8 {
        w.class(&format!("wide/W{number}"), "java/lang/Object", &[], &statics);
    }
    // Listing the inherited references of each of these classes would take 4 MiB.
    for number in 0..2_000 {
        w.class(&format!("leaf/L{number}"), "deep/C14", &[], &[]);
    }
    for number in 0..40_000 {
        w.symbol(&format!("java/nio/Direct{number}{}", "x".repeat(400)));
    }
    let object = w.new_id();
    w.instance(object, "leaf/L1", &[]);
    w.finish(Shape { id_bytes: 4, segment: Some(100), ..Shape::JDK_17 })
}

fn a_hostile_dump_costs_a_fixed_sum(options: &Options) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("hostile.hprof");
    std::fs::write(&path, hostile()).unwrap();
    let at_start = allocated_bytes();
    reset_peaks();
    let heap = read_native(&Origin::open(&path, &|_| ()).unwrap(), options).unwrap();
    let peak = peak_allocated_bytes() - at_start;
    assert!(heap.condition.overflow && !heap.condition.is_complete(), "{:?}", heap.condition);
    assert!(peak < HOSTILE_BYTES, "{peak} bytes");
    println!("{peak} bytes at most for a hostile dump");
}

/// Analyzes a heap dump. Returns the doctor's JSON report on what holds the heap, and the peak memory of the analysis.
fn holders(path: &Path) -> (serde_json::Value, u64) {
    let at_start = allocated_bytes();
    reset_peaks();
    let mut bundle = Bundle::collect(&[path.to_path_buf()]).unwrap();
    bundle
        .read_dump(
            0,
            &Options { threads: 2, ..Options::default() },
            Scope::All,
            &Progress::default(),
            &|_| (),
        )
        .unwrap();
    let peak = peak_allocated_bytes() - at_start;
    (Diagnosis::of(&bundle, &[]).heaps_json(Default::default())[0].take(), peak)
}

fn the_graph_of_a_long_chain_costs_no_memory() {
    let links = weir_testkit::rounds(1_000_000).min(10_000_000);
    let address = |link: u64| if link < links { 0x10_0000 + 16 * link } else { 0 };
    let mut w = Writer::new(4);
    w.class("app/Link", "", &[("next", 2)], &[]);
    w.class("app/Chain", "", &[], &[("HEAD", Value::Ref(address(0)))]);
    w.instance(0, "app/Link", &[Value::Ref(0)]);
    let mut record = w.objects.remove(0);
    let mut file = tempfile::NamedTempFile::new().unwrap();
    let front = w.finish(Shape { id_bytes: 4, ..Shape::JDK_17 });
    let (front, end) = front.split_at(front.len() - 9);
    file.write_all(front).unwrap();
    for first in (0..links).step_by(50_000) {
        let mut segment = Vec::new();
        for link in first..links.min(first + 50_000) {
            record[1..5].copy_from_slice(&(address(link) as u32).to_be_bytes());
            record[17..].copy_from_slice(&(address(link + 1) as u32).to_be_bytes());
            segment.extend(&record);
        }
        file.write_all(&Writer::record(0x1c, &segment)).unwrap();
    }
    file.write_all(end).unwrap();
    let (heap, peak) = holders(file.path());
    let holder = &heap["holders"][0];
    assert!(
        holder["field"] == "app.Chain.HEAD"
            && holder["entries"] == links
            && holder["retained_bytes"] == 16 * links,
        "{heap:#}"
    );
    // Allow 4 MiB more, because reading text evidence compiles regular expressions, which the other tests here do not.
    assert!(peak < FIXED_BYTES + (4 << 20), "{peak} bytes for {links} links");
}

/// Builds a heap dump with `count` classes of three fields each. Its objects form a tree in which every reference path is
/// different.
fn with_classes(count: u64) -> Vec<u8> {
    let address = |number: u64| if number < 2 * count { 0x1000_0000 + 32 * number } else { 0 };
    let mut w = Writer::new(4);
    for number in 0..2 * count {
        let name = format!("com/example/some/long/name/of/a/package/Generated{}", number % count);
        if number < count {
            let fields = [0, 1, 2].map(|field| format!("field{field}Of{number}"));
            w.class(&name, "", &fields.each_ref().map(|field| (field.as_str(), 2)), &[]);
        }
        w.instance(address(number), &name, &[1, 2, 3].map(|child| Value::Ref(address(3 * number + child))));
    }
    w.class("app/Main", "", &[], &[("TREE", Value::Ref(address(0)))]);
    w.finish(Shape { id_bytes: 4, segment: Some(1_000), ..Shape::JDK_17 })
}

fn the_graph_of_the_largest_tables_stays_within_its_bound() {
    for (classes, is_refused) in [(130_000, false), (132_000, true)] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, with_classes(classes)).unwrap();
        let (heap, peak) = holders(file.path());
        assert_eq!(
            heap["problem"].as_str().is_some_and(|why| why.contains("too many classes")),
            is_refused,
            "{heap:#}"
        );
        assert!(is_refused || heap["live_objects"] == 2 * classes, "{heap:#}");
        assert!(peak < HOSTILE_BYTES, "{peak} bytes for {classes} classes");
        println!("{peak} bytes at most for the graph of {classes} classes");
    }
}

#[test]
fn tens_of_thousands_of_buffers_cost_some_hundred_bytes_each() {
    weir_testkit::count_own_allocations!();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("many.hprof");
    std::fs::write(&path, with_many()).unwrap();
    let options = Options { threads: 2, ..Options::default() };
    let at_start = allocated_bytes();
    reset_peaks();
    let heap = read_native(&Origin::open(&path, &|_| ()).unwrap(), &options).unwrap();
    let account = Account::of(&heap);
    let peak = peak_allocated_bytes() - at_start;

    assert!(heap.condition.is_complete(), "{:?}", heap.condition);
    let sizes: u64 = (0..BUFFERS as u64).map(|number| 100 + number % 9).sum();
    let cached: u64 = CACHED.iter().flat_map(|(_, sizes)| *sizes).sum();
    let broker = cached + IN_FLIGHT + LEAKED + GARBAGE;
    assert_eq!(account.direct.found.bytes, broker + sizes);
    assert_eq!(account.sum(Class::Held).count, BUFFERS as u64 + 1);
    let owner = |name: &str| account.owners.iter().find(|owner| owner.name == name).unwrap();
    assert_eq!(owner("app.Many.ARRAY").sum.count, BUFFERS as u64 / 2);
    assert_eq!(owner("app.Node.held").sum.count, BUFFERS as u64 / 2 + 1);
    assert!(peak < FIXED_BYTES + BYTES_EACH * BUFFERS as u64, "{peak} bytes for {BUFFERS} buffers");
    println!("{peak} bytes at most, {} of each buffer", (peak - FIXED_BYTES.min(peak)) / BUFFERS as u64);

    drop((heap, account));
    a_hostile_dump_costs_a_fixed_sum(&options);
    the_graph_of_a_long_chain_costs_no_memory();
    the_graph_of_the_largest_tables_stays_within_its_bound();
}
