//! The broker's top-level modules depend on each other in one direction only.

use std::path::{Path, PathBuf};

/// The broker's top-level modules, highest layer first. A module may use only those after it.
const LAYERS: [&str; 15] = [
    "lib",
    "fuzz",
    "server",
    "http",
    "api",
    "share",
    "broker",
    "security",
    "cluster",
    "coordinators",
    "replica",
    "net",
    "telemetry",
    "runtime",
    "plan",
];

fn sources(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| sources(&entry.unwrap().path())).collect(),
        Err(_) => path.extension().filter(|it| *it == "rs").map(|_| path.to_owned()).into_iter().collect(),
    }
}

/// The lines of `text` that use a higher layer, or the crate root in a way that hides the layer.
fn violations<'a>(file: &Path, text: &'a str) -> Vec<&'a str> {
    let module = file.with_extension("");
    let own = LAYERS.iter().position(|layer| module.starts_with(layer));
    let allowed = &LAYERS[own.unwrap_or_else(|| panic!("{file:?} is in no layer"))..];
    let to_root = "super::".repeat(module.iter().filter(|part| *part != "mod").count());
    let is_allowed =
        |rest: &str| allowed.contains(&rest.split(|c: char| !c.is_alphanumeric()).next().unwrap());
    text.lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .filter(|line| {
            !line.split("crate::").skip(1).all(is_allowed) || line.starts_with(&format!("use {to_root}"))
        })
        .collect()
}

#[test]
fn no_module_uses_a_higher_layer() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let files = sources(&root);
    assert!(files.len() > LAYERS.len());
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        assert_eq!(violations(file.strip_prefix(&root).unwrap(), &text), [""; 0], "{file:?}");
    }
}

#[test]
fn the_modules_of_the_api_form_no_circle() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/api");
    assert_eq!(weir_testkit::modules_in_circles(&directory, "crate::api"), [""; 0]);
}

#[test]
fn upward_imports_are_detected() {
    let file = Path::new("replica/read.rs");
    for line in
        ["use crate::api::table;", "use crate::{api, net};", "use super::super::api;", "crate::Server"]
    {
        assert_eq!(violations(file, line), [line]);
    }
    assert!(violations(file, "use crate::net::Holding;\nuse super::Partition;").is_empty());
}
