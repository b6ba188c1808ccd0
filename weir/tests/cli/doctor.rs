//! Command-line tests of `weir doctor` and `weir plan --jvm`: swapped arguments, missing or conflicting files, and file
//! names with terminal control characters.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::support::{stdout, weir};

/// Runs `weir`, checks that it exits with `code`, and returns its output.
fn said(arguments: &[&str], code: i32) -> String {
    let output = weir(arguments);
    let stderr = String::from_utf8(output.stderr.clone()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {stderr}");
    stderr
}

const SETTINGS: &str = "listeners=PLAINTEXT://:9092\nnum.network.threads=80\n";
const FLAGS: &str = "-XX:MaxDirectMemorySize=1073741824 -XX:+UseG1GC\n";

/// A folder with a file of each name and content.
fn folder(files: &[(&str, &str)]) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (name, content) in files {
        fs::write(folder.path().join(name), content).unwrap();
    }
    folder
}

fn path(folder: &tempfile::TempDir, name: &str) -> String {
    folder.path().join(name).to_str().unwrap().to_owned()
}

#[test]
fn options_that_would_do_nothing_are_wrong_arguments() {
    let folder = folder(&[("flags", FLAGS)]);
    let (flags, rules) = (path(&folder, "flags"), path(&folder, "rules.yml"));
    let same = format!("{}/./rules.yml", folder.path().display());
    for (arguments, part) in [
        (&["doctor", &flags, "--limit", "1g"][..], "--verify"),
        (&["doctor", "--alerts", &rules, "--limit", "0"], "below the minimum of 1,048,576"),
        (&["doctor", "--alerts", &rules, "--limit", "16"], "16g?"),
        (&["doctor", "--alerts", &rules, "-o", &flags], "--output needs evidence"),
        (&["doctor", &flags, "--alerts", &rules, "-o", &same], "cannot be used for both"),
        (&["plan", &flags, "--lang", "zh"], "--jvm"),
    ] {
        let text = said(arguments, 2);
        assert!(text.contains(part) && text.contains("--help"), "{arguments:?}: {text}");
    }
    assert_eq!(fs::read_to_string(folder.path().join("flags")).unwrap(), FLAGS);
    assert!(!Path::new(&rules).exists());
}

#[test]
fn a_report_that_has_no_place_is_refused_before_anything_is_read() {
    let folder = folder(&[("flags", FLAGS)]);
    let (here, flags) = (folder.path().to_str().unwrap(), path(&folder, "flags"));
    let (absent, under_file) = (path(&folder, "none/x"), path(&folder, "flags/x"));
    for task in [&["doctor", "absent"][..], &["doctor", "--compare", "absent", "absent"]] {
        for (place, part) in [
            (here, "it is a directory"),
            (absent.as_str(), "No such file"),
            (under_file.as_str(), "is not a directory"),
        ] {
            let text = said(&[task, &["-o", place]].concat(), 1);
            assert!(text.contains("cannot write") && text.contains(place) && text.contains(part), "{text}");
        }
    }
    assert!(said(&["doctor", &flags, "-o", &flags], 1).contains("is an input file"));
    assert!(said(&["doctor", &flags, "--alerts", &flags], 1).contains("is an input file"));
    assert!(said(&["doctor", &flags, "-o", "/dev/full"], 1).contains("No space left"));
    for format in ["text", "html", "json"] {
        let report = path(&folder, format);
        said(&["doctor", &flags, "--format", format, "-o", &report], 0);
        said(&["doctor", &flags, "--format", format, "-o", &report], 0);
        assert!(fs::metadata(&report).unwrap().len() > 100);
    }
}

#[test]
fn a_report_of_nothing_is_no_success() {
    let empty = folder(&[]);
    let here = empty.path().to_str().unwrap();
    assert!(said(&["doctor", here], 1).contains("no usable evidence: no files"));
    assert!(said(&["doctor", here, "--format", "html"], 1).contains("no usable evidence"));
    let foreign = folder(&[("a", "hello\n")]);
    let there = foreign.path().to_str().unwrap();
    assert!(said(&["doctor", there], 1).contains("format not recognized"));
    assert!(said(&["doctor", "--compare", there, here], 1).contains("no usable evidence"));
    said(&["doctor", "--verify", here], 4);
}

#[test]
fn names_in_messages_do_not_command_the_terminal() {
    let text = said(&["doctor", "a\u{1b}[2J\u{202e}b"], 1);
    assert!(!text.contains(['\u{1b}', '\u{202e}']) && text.contains("cannot read a"), "{text:?}");
}

#[test]
fn every_task_writes_every_format() {
    let folder = folder(&[("flags", FLAGS), ("m", "jvm_buffer_pool_used_bytes{pool=\"direct\"} 5\n")]);
    let here = folder.path().to_str().unwrap();
    for task in [&["doctor", here][..], &["doctor", "--compare", here, here], &["doctor", "--verify", here]] {
        for lang in ["en", "zh"] {
            let of = |format: &str| {
                let output = weir(&[task, &["--format", format, "--lang", lang]].concat());
                assert_eq!(output.status.code(), Some(0), "{task:?} {format}");
                stdout(&output)
            };
            let page = of("html");
            assert!(page.starts_with("<!DOCTYPE html>") && page.ends_with("</html>\n"), "{page}");
            assert!(serde_json::from_str::<Value>(&of("json")).unwrap().is_object());
            assert!(!of("text").contains('\u{1b}'));
        }
    }
}

#[test]
fn a_plan_is_made_of_settings_and_of_nothing_else() {
    let folder = folder(&[
        ("server.properties", SETTINGS),
        ("flags", FLAGS),
        ("heap.hprof", "JAVA PROFILE 1.0.2\0\0\0\0\x08"),
        ("text", "hello\n"),
    ]);
    let plan = |arguments: &[&str], code| said(&[&["plan", "--jvm"], arguments].concat(), code);
    assert!(plan(&[&path(&folder, "heap.hprof")], 1).contains("it is a heap dump"));
    assert!(plan(&[&path(&folder, "flags")], 1).contains("it is a VM.flags"));
    assert!(plan(&[&path(&folder, "text")], 1).contains("contains no Kafka broker settings"));
    assert!(plan(&["/no/such"], 1).contains("cannot read /no/such"));
    let file = path(&folder, "server.properties");
    assert_eq!(plan(&[&file, "--heap", "16g"], 0), "");
    assert_eq!(plan(&[&file, "--heap", "1g"], 3), "");
    assert_eq!(plan(&[&file, "--heap", "1g", "--override", "num.network.threads=3"], 0), "");
    for (setting, part) in [
        ("num.network.threads=abc", "invalid value abc"),
        ("num.netwrk.threads=9", "did you mean num.network.threads?"),
        ("socket.request.max.bytes=1MiB", "does not accept units"),
        ("jdk.nio.maxCachedBufferSize=1m", "ignores 1m"),
    ] {
        let text = plan(&[&file, "--override", setting], 1);
        assert!(text.contains(setting) && text.contains(part), "{text}");
    }
    for (size, part) in [("16", "16g?"), ("16gb", "not a valid size"), ("1.5g", "not a valid size")] {
        assert!(plan(&[&file, "--heap", size], 2).contains(part));
    }
    let shown = stdout(&weir(&["plan", "--jvm", &file, "--lang", "zh"]));
    assert!(shown.contains("超出上限") && shown.contains("网络线程（PLAINTEXT）"), "{shown}");
    let json: Value =
        serde_json::from_str(&stdout(&weir(&["plan", "--jvm", &file, "--format", "json"]))).unwrap();
    assert_eq!(json["terms"][0]["peak_bytes"], 8_388_608_000_u64);
}

#[test]
fn report_plan_and_verification_agree_on_a_missing_margin() {
    let folder = folder(&[("notes", "KAFKA_HEAP_OPTS=-Xmx4g\nnum.network.threads=38\n")]);
    let file = path(&folder, "notes");
    let (short, report) = (stdout(&weir(&["doctor", &file])), stdout(&weir(&["doctor", "--verbose", &file])));
    assert!(
        short.contains("The settings") && short.contains("--verbose") && short.lines().count() < 8,
        "{short}"
    );
    assert!(report.contains("plan-near-limit") && !report.contains("No problem found"), "{report}");
    assert!(report.find("plan-near-limit") < report.rfind("2 lines"), "findings come first: {report}");
    let plan = stdout(&weir(&["plan", "--jvm", &file]));
    assert!(plan.contains("No safe margin") && !plan.contains("It fits"), "{plan}");
    assert_eq!(weir(&["doctor", "--verify", &file]).status.code(), Some(3));
}

#[test]
fn a_dash_reads_standard_input() {
    let folder = folder(&[("flags", FLAGS)]);
    let input = fs::File::open(path(&folder, "flags")).unwrap();
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_weir"))
        .args(["doctor", "-", "--verbose"])
        .stdin(input)
        .output()
        .unwrap();
    assert!(output.status.success() && stdout(&output).contains("limited to 1.00 GiB"), "{output:?}");
}

#[test]
fn a_dump_without_objects_is_no_evidence() {
    let folder = folder(&[("heap", "JAVA PROFILE 1.0.2\0\0\0\0\x08\0\0\0\0\0\0\0\0")]);
    let arguments = ["doctor", &path(&folder, "heap")];
    assert!(said(&arguments, 1).contains("has no objects"));
    assert!(stdout(&weir(&arguments)).contains("No usable evidence"));
}

#[test]
fn a_plan_never_fits_by_defaults_that_replace_given_values() {
    for (settings, code, part) in [
        ("num.network.threads=${THREADS}\n", 1, "cannot compute the plan"),
        ("num.network.threads='70'\n", 3, "read as 70"),
        ("remote.log.reader.threads=90\n", 3, "Assumed: remote.log.storage.system.enable=true"),
        (SETTINGS, 3, "80 was used"),
    ] {
        let folder =
            folder(&[("server.properties", settings), ("broker.properties", &SETTINGS.replace("80", "2"))]);
        let arguments =
            ["plan", "--jvm", &path(&folder, if settings == SETTINGS { "" } else { "server.properties" })];
        let text = said(&arguments, code) + &stdout(&weir(&arguments)).replace('\n', " ");
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn the_graphs_file_is_announced_leaves_nothing_and_is_not_required() {
    let dump = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/doctor/tests/corpus/heap_dump/00");
    let temporary = folder(&[]);
    let run = |limit: &str, directory: &Path| {
        let script = format!("ulimit -f {limit} && exec \"$0\" doctor --holders --format json \"$1\"");
        let mut shell = std::process::Command::new("sh");
        let output = shell
            .args(["-c", &script, env!("CARGO_BIN_EXE_weir"), dump])
            .env("TMPDIR", directory)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        (serde_json::from_slice::<Value>(&output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    };
    let (whole, told) = run("100000", temporary.path());
    assert!(told.contains("of temporary space in") && !told.contains("cannot"), "{told}");
    assert!(whole["heaps"][0]["live_bytes"].as_u64() > Some(0), "{whole:#}");
    let (_, told) = run("100000", Path::new("/dev/shm"));
    assert!(told.contains("in /dev/shm, which is in memory"), "{told}");
    for (limit, directory) in [("1", temporary.path()), ("100000", &temporary.path().join("missing"))] {
        let (report, told) = run(limit, directory);
        assert!(told.contains("set TMPDIR") && report["heaps"][0]["problem"].is_string(), "{told}");
        // Only the graph finds the holders of the buffers that are neither cached nor mapped.
        let all = |report: &Value| report["dumps"][0]["allocations"].as_array().unwrap().clone();
        assert_eq!(all(&report).len(), all(&whole).len());
        for (found, known) in all(&report).iter().zip(all(&whole)) {
            let kind = known["kind"].as_str().filter(|it| ["cached", "mapped"].contains(it));
            assert_eq!(
                (found["kind"].as_str(), &found["bytes"]),
                (kind.or(Some("unknown")), &known["bytes"])
            );
            assert!(kind != Some("cached") || *found == known, "{found}");
        }
        let ids = |report: &Value| {
            Vec::from_iter(report["findings"].as_array().unwrap().iter().map(|it| it["id"].clone()))
        };
        assert_eq!(ids(&report), ids(&whole));
    }
    assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 0);
}
