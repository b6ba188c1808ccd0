//! The doctor's modules depend on each other in one direction only, and no function grows beyond a page or two.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use regex::Regex;

/// The top-level modules, highest layer first. A module may use only those after it.
const LAYERS: [&str; 26] = [
    "lib",
    "fuzz",
    // The report.
    "compare",
    "diagnosis",
    "report",
    "alerts",
    "verify",
    "findings",
    "fixes",
    "causes",
    // The model.
    "model",
    "jvm_plan",
    // The evidence.
    "account",
    "evidence",
    "graph",
    "catalog",
    "heap",
    "hprof",
    // What all of them use.
    "DoctorError",
    "error",
    "temporary",
    "secrets",
    "terminal",
    "format",
    "language",
    "pattern",
];
/// The modules whose files form no circle either.
const ORDERED: [&str; 4] = ["model", "causes", "fixes", "findings"];
const MAX_FUNCTION_LINES: usize = 100;

/// Each source file, relative to `src`, with its text before the unit tests.
fn sources() -> BTreeMap<PathBuf, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut pending, mut files) = (vec![root.clone()], BTreeMap::new());
    let tests = Regex::new(r"#\[cfg\(test\)\]\n.*\{\n").unwrap();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|it| it == "rs") && !path.ends_with("tests.rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            let end = tests.find(&text).map_or(text.len(), |it| it.start());
            files.insert(path.strip_prefix(&root).unwrap().to_owned(), text[..end].to_owned());
        }
    }
    assert!(files.len() > LAYERS.len());
    files
}

/// The lines of `text` that use a higher layer.
fn violations<'a>(file: &Path, text: &'a str) -> Vec<&'a str> {
    let own = LAYERS.iter().position(|layer| file.with_extension("").starts_with(layer));
    let own = own.unwrap_or_else(|| panic!("{file:?} is in no layer"));
    let is_allowed = |rest: &str| {
        let name = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
        LAYERS[own..].contains(&name) || (name.is_empty() && LAYERS[own] == "fuzz")
    };
    text.lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .filter(|line| !line.split("crate::").skip(1).all(is_allowed))
        .collect()
}

#[test]
fn no_module_uses_a_higher_layer() {
    for (file, text) in sources() {
        assert_eq!(violations(&file, &text), [""; 0], "{file:?}");
    }
    for line in ["use crate::fixes::Fix;", "use crate::{fixes, model};"] {
        assert_eq!(violations(Path::new("causes/heap.rs"), line), [line]);
    }
}

#[test]
fn the_files_of_a_layer_form_no_circle() {
    let (sources, import) = (sources(), Regex::new(r"super::(?:\{([^}]*)\}|(\w+))").unwrap());
    for layer in ORDERED {
        let files = sources.iter().filter(|(file, _)| file.starts_with(layer) && !file.ends_with("mod.rs"));
        let mut uses: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (file, text) in files {
            let names = import
                .captures_iter(text)
                .flat_map(|it| it.get(1).or(it.get(2)).unwrap().as_str().split(','));
            uses.insert(file.file_stem().unwrap().to_str().unwrap(), names.map(str::trim).collect());
        }
        while let Some(leaf) = uses.iter().find(|(_, used)| used.iter().all(|name| !uses.contains_key(name)))
        {
            uses.remove(*leaf.0);
        }
        assert!(uses.is_empty(), "a circle in {layer}: {:?}", uses.keys());
    }
}

#[test]
fn no_function_is_too_long() {
    let head = Regex::new(r"(?m)^( *)(?:pub\S* )?fn (\w+)[^;{]*\{\n").unwrap();
    let mut long = Vec::new();
    for (file, text) in sources() {
        for found in head.captures_iter(&text) {
            let (body, end) = (&text[found.get(0).unwrap().start()..], format!("{}}}", &found[1]));
            let lines = body.lines().position(|line| line == end).unwrap() + 1;
            long.extend(
                (lines > MAX_FUNCTION_LINES).then(|| format!("{file:?}: {} has {lines} lines", &found[2])),
            );
        }
    }
    assert_eq!(long, [""; 0]);
}
