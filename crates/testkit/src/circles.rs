//! Finds the modules of a directory that depend on each other.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The modules that each module names. The directory's own module is `mod`.
type Uses = BTreeMap<String, BTreeSet<String>>;

/// The modules in `directory` that depend on themselves through others. `path` is the directory's module, such as `crate::api`.
/// Tests and comments do not count.
pub fn modules_in_circles(directory: &Path, path: &str) -> Vec<String> {
    let modules = BTreeSet::from_iter(entries(directory).map(|it| stem(&it).to_owned()));
    let mut uses = Uses::new();
    for entry in entries(directory) {
        let mut names = BTreeSet::new();
        collect_names(&entry, usize::from(stem(&entry) != "mod"), path, &mut names);
        let named = names.into_iter().map(|it| if modules.contains(&it) { it } else { "mod".to_owned() });
        uses.entry(stem(&entry).to_owned()).or_default().extend(named.filter(|it| it != stem(&entry)));
    }
    modules.into_iter().filter(|it| reaches_itself(&uses, it)).collect()
}

fn entries(directory: &Path) -> impl Iterator<Item = std::path::PathBuf> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).filter(|it| stem(it) != "tests")
}

fn stem(path: &Path) -> &str {
    path.file_stem().unwrap().to_str().unwrap()
}

/// Collects the first name after each mention of the directory's module, which is `depth` levels above `source`.
fn collect_names(source: &Path, depth: usize, path: &str, names: &mut BTreeSet<String>) {
    if source.is_dir() {
        return entries(source)
            .for_each(|it| collect_names(&it, depth + usize::from(stem(&it) != "mod"), path, names));
    }
    let text = fs::read_to_string(source).unwrap();
    let lines = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
    let code = String::from_iter(lines.flat_map(|line| [line.split("//").next().unwrap(), " "]));
    let parent = if depth == 0 { "self::".to_owned() } else { "super::".repeat(depth) };
    for rest in code.split(&format!("{path}::")).skip(1).chain(code.split(&parent).skip(1)) {
        let items = rest
            .strip_prefix('{')
            .map_or(vec![rest], |it| it.split('}').next().unwrap().split(',').collect());
        let first_name = |item: &str| {
            String::from_iter(item.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_'))
        };
        names.extend(items.into_iter().map(first_name).filter(|it| !it.is_empty()));
    }
}

fn reaches_itself(uses: &Uses, module: &str) -> bool {
    let (mut reached, mut open) = (BTreeSet::new(), vec![module]);
    while let Some(from) = open.pop() {
        open.extend(
            uses.get(from).into_iter().flatten().map(String::as_str).filter(|it| reached.insert(*it)),
        );
    }
    reached.contains(module)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_circle_through_a_subdirectory_is_found() {
        let dir = crate::memory_tempdir();
        fs::create_dir(dir.path().join("b")).unwrap();
        let files = [
            ("a.rs", "use super::{b, d};"),
            ("b/e.rs", "super::super::c::f()"),
            ("c.rs", "use crate::x::a::A;"),
            ("d.rs", "// super::a"),
        ];
        files.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).unwrap());
        assert_eq!(modules_in_circles(dir.path(), "crate::x"), ["a", "b", "c"]);
    }
}
