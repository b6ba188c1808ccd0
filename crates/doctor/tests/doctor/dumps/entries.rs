//! Tests of what the short report says about a holder's entries, and that no report has their content.

use weir_doctor::diagnosis::Diagnosis;
use weir_doctor::evidence::Scope;
use weir_doctor::language::Language;
use weir_doctor::terminal::Layout;

use super::causes::{MAIN, MIB};
use super::graph::{Jvm, read};

/// Checks phrases of the short report. One after `!` must be absent. No report may have a planted secret.
#[track_caller]
fn expect(dump: &[u8], phrases: &[&str]) {
    let (bundle, _) = read(dump, "", Scope::Relevant);
    let diagnosis = Diagnosis::of(&bundle, &[]);
    let text = diagnosis.brief_text(Layout::default()).split_whitespace().collect::<Vec<_>>().join(" ");
    for phrase in phrases {
        let is_right =
            phrase.strip_prefix('!').map_or(text.contains(phrase), |absent| !text.contains(absent));
        assert!(is_right, "{phrase}: {text}");
    }
    let (html, json) =
        (diagnosis.html(bundle.evidence(), &[], Language::English), diagnosis.heaps_json(Language::English));
    assert!(!format!("{diagnosis:?}{html}{json}").contains("canary"), "{diagnosis:?}");
}

/// A full heap whose field `Shop.orders` has 1,000 entries.
fn orders(make: impl Fn(&mut Jvm, usize) -> u64) -> Vec<u8> {
    let mut jvm = Jvm::with_heap(5 * MIB);
    let entries: Vec<_> = (0..1_000).map(|number| make(&mut jvm, number)).collect();
    let orders = jvm.list(&entries);
    let shop = jvm.object("app/Shop", &[("orders", orders)]);
    jvm.root("app/Main", "SHOP", shop);
    jvm.failed(&[MAIN], 0)
}

#[test]
fn the_short_report_has_the_path_and_what_varies() {
    let dump = orders(|jvm, number| {
        let [key, region, currency] =
            [number, number % 7, 0].map(|it| jvm.writer.text(&format!("canary-{it}")));
        let body = jvm.bytes(3_000 + 2 * number);
        jvm.object("app/Order", &[("key", key), ("region", region), ("currency", currency), ("body", body)])
    });
    let facts = [
        "key (500 values)",
        "region (7 values)",
        "equal in currency",
        "arrays are body (2.93 KiB to 4.88 KiB",
    ];
    expect(&dump, &facts);
    expect(&dump, &["path Main.SHOP → Shop.orders", "Compared 500 of 1,000 × Order", "!copies"]);
}

#[test]
fn copies_of_one_value_are_recognized() {
    let order = |jvm: &mut Jvm, key: &str| {
        let (key, body) = (jvm.writer.text(key), jvm.bytes(4_000));
        jvm.object("app/Order", &[("key", key), ("body", body)])
    };
    expect(&orders(|jvm, _| order(jvm, "canary")), &["copies of one value: 50 of 50"]);
    let dump = orders(|jvm, number| order(jvm, &format!("canary-{number}")));
    expect(&dump, &["Each has its own copy of body (one value)", "!copies of one value"]);
}

#[test]
fn meters_are_described_by_their_names_and_ids_and_not_by_the_nodes_of_their_map() {
    let mut jvm = Jvm::with_heap(5 * MIB);
    let mut nodes = vec![0; 2_048];
    for number in (1..1_024).rev() {
        let name = jvm.writer.text(&format!("kafka.consumer.{}", ["lag", "rate", "count"][number % 3]));
        let tags = [("client.id", format!("consumer-{}", number / 9)), ("user", format!("canary-{number}"))]
            .map(|(key, value)| {
                let (key, value) = (jvm.writer.text(key), jvm.writer.text(&value));
                jvm.object("io/micrometer/ImmutableTag", &[("key", key), ("value", value)])
            });
        let (tags, samples) = (jvm.list(&tags), jvm.bytes(3_800));
        let id = jvm.object("io/micrometer/Meter$Id", &[("name", name), ("tags", tags)]);
        let meter = jvm.object("io/micrometer/Gauge", &[("id", id), ("samples", samples)]);
        let fields = [("value", meter), ("left", nodes[2 * number]), ("right", nodes[2 * number + 1])];
        nodes[number] = jvm.object("io/micrometer/shaded/org/pcollections/IntTree", &fields);
    }
    let registry = jvm.object("io/micrometer/MeterRegistry", &[("meterMap", nodes[1])]);
    jvm.root("app/Main", "METERS", registry);
    let phrases = [
        "MeterRegistry.meterMap",
        "× Gauge",
        "id.tags[client.id] (114 values, \"consumer-*\")",
        "\"kafka.consumer.*\"",
        "!IntTree",
    ];
    expect(&jvm.failed(&[MAIN], 0), &phrases);
}

#[test]
fn a_holder_that_failed_to_grow_is_the_cause_although_the_heap_has_space() {
    for (frames, phrase) in [
        (&[("java/util/Arrays", "copyOf"), ("java/util/ArrayList", "grow"), MAIN][..], "!candidate"),
        (&[("app/Image", "decode"), MAIN], "candidate"),
    ] {
        let mut jvm = Jvm::with_heap(12 * MIB);
        let rows = jvm.filled(4 * MIB);
        jvm.root("app/Export", "rows", rows);
        expect(&jvm.failed(frames, 0), &["Export.rows", phrase]);
    }
}

#[test]
fn a_constant_list_is_not_the_cause_of_another_lists_allocation() {
    const LIST: &str = "java/util/ArrayList";
    let too_large = ["so one allocation was too large", "!bound Export.rows"];
    for (heap_mib, frames) in [
        (12, &[(LIST, "<init>"), MAIN][..]),
        (12, &[(LIST, "grow"), (LIST, "<init>"), MAIN]),
        (12, &[("java/lang/Object", "clone"), MAIN]),
        (64, &[(LIST, "grow"), MAIN]),
    ] {
        let mut jvm = Jvm::with_heap(heap_mib * MIB);
        let rows = jvm.filled(2 * MIB);
        jvm.root("app/Export", "rows", rows);
        expect(&jvm.failed(frames, 0), &too_large);
    }
    // A variable shows which list it was.
    let mut jvm = Jvm::with_heap(64 * MIB);
    let rows = jvm.filled(2 * MIB);
    jvm.root("app/Export", "rows", rows);
    expect(&jvm.failed(&[(LIST, "grow"), MAIN], rows), &["bound Export.rows", "!too large"]);
}

#[test]
fn entries_that_differ_only_at_their_end_are_not_copies() {
    let mut jvm = Jvm::with_heap(11 * MIB);
    let arrays = [1, 2, 3, 4, 5, 6, 7, 8].map(|last| {
        let array = jvm.bytes(MIB + 100_000);
        *jvm.writer.objects.last_mut().unwrap().last_mut().unwrap() = last;
        array
    });
    let pages = jvm.list(&arrays);
    jvm.root("app/Main", "PAGES", pages);
    expect(&jvm.failed(&[MAIN], 0), &["differ in the content (8 values)", "!copies", "!own copy"]);

    let mut jvm = Jvm::with_heap(5 * MIB);
    let orders = [1, 2, 3, 4, 5, 6, 7, 8].map(|last| {
        let mut lines: Vec<_> = (0..1_100).map(|_| jvm.bytes(1)).collect();
        lines.push(jvm.writer.text(&format!("canary-{last}")));
        let (lines, body) = (jvm.list(&lines), jvm.bytes(500_000));
        jvm.object("app/Order", &[("lines", lines), ("body", body)])
    });
    let orders = jvm.list(&orders);
    jvm.root("app/Main", "ORDERS", orders);
    expect(&jvm.failed(&[MAIN], 0), &["Compared 8 of 8 × Order", "!copies"]);
}

#[test]
fn a_field_that_some_entries_lack_is_not_equal() {
    let dump = orders(|jvm, number| {
        let error = if number % 5 < 3 { jvm.writer.text("canary") } else { 0 };
        let body = jvm.bytes(3_000 + 2 * number);
        jvm.object("app/Order", &[("error", error), ("body", body)])
    });
    expect(&dump, &["error (2 values)", "!equal in"]);
}

#[test]
fn collections_are_not_equal_by_their_first_element() {
    let dump = orders(|jvm, number| {
        let tags = [0, number].map(|it| jvm.writer.text(&format!("canary-{it}")));
        let (tags, body) = (jvm.list(&tags), jvm.bytes(3_000 + 2 * number));
        jvm.object("app/Order", &[("tags", tags), ("body", body)])
    });
    expect(&dump, &["× Order", "!equal in"]);
}

#[test]
fn a_tag_is_named_only_if_its_key_is_known() {
    let dump = orders(|jvm, number| {
        let tags = ["region", "canary@example.com", "canary.smith"].map(|key| {
            let (key, value) = (jvm.writer.text(key), jvm.writer.text(&format!("canary-{}", number % 7)));
            jvm.object("io/micrometer/ImmutableTag", &[("key", key), ("value", value)])
        });
        let (tags, samples) = (jvm.list(&tags), jvm.bytes(3_800));
        let id = jvm.object("io/micrometer/Meter$Id", &[("tags", tags)]);
        jvm.object("io/micrometer/Gauge", &[("id", id), ("samples", samples)])
    });
    expect(&dump, &["id.tags[region] (7 values)", "id.tags[#1] (7 values)"]);
}
