//! Finds the test binaries that can have a test with a given word in its name, so that the others need not be built.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// A member of the workspace.
pub(super) struct Package {
    pub(super) name: String,
    directory: PathBuf,
}

pub(super) fn packages(root: &Path) -> io::Result<Vec<Package>> {
    let mut packages = Vec::new();
    let entries = |directory| fs::read_dir(root.join(directory));
    for entry in entries("")?.chain(entries("bindings")?).chain(entries("crates")?) {
        let parent = entry?.path();
        let directory = Some(parent.join("native")).filter(|it| it.exists()).unwrap_or(parent);
        let manifest = fs::read_to_string(directory.join("Cargo.toml")).unwrap_or_default();
        if let Some(name) = manifest.lines().find_map(|line| line.strip_prefix("name = ")) {
            packages.push(Package { name: name.trim_matches('"').to_owned(), directory });
        }
    }
    packages.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(packages)
}

/// Finds a package by its name, with or without `weir-`.
pub(super) fn named<'a>(packages: &'a [Package], name: &str) -> Result<&'a Package, String> {
    packages.iter().find(|it| it.name == name || it.name.strip_prefix("weir-") == Some(name)).ok_or_else(
        || {
            let names: Vec<_> = packages.iter().map(|it| it.name.trim_start_matches("weir-")).collect();
            format!("there is no crate `{name}`; use one of {}", names.join(", "))
        },
    )
}

/// Returns the Cargo flags that select the test binaries that may contain a matching test. Selecting too many only costs
/// time, so any module name counts as a match.
pub(super) fn matching<'a>(
    packages: impl IntoIterator<Item = &'a Package>,
    word: &str,
) -> io::Result<BTreeSet<String>> {
    // Each `::`-separated part of a test filter must match within one module or test name.
    let parts: Vec<&str> = word.split(':').collect();
    let matches = |path: &Path| -> io::Result<bool> {
        let mut names = String::new();
        collect_names(path, &mut names)?;
        Ok(parts.iter().all(|part| names.contains(part)))
    };
    let mut flags = BTreeSet::new();
    for package in packages.into_iter().map(|it| &it.directory) {
        if matches(&package.join("src"))? {
            flags.insert(if package.join("src/lib.rs").exists() { "--lib" } else { "--bins" }.to_owned());
        }
        for test in fs::read_dir(package.join("tests")).into_iter().flatten() {
            let test = test?.path();
            if (is_rust(&test) || test.join("main.rs").exists()) && matches(&test)? {
                flags.insert(format!("--test={}", test.file_stem().unwrap_or_default().display()));
            }
        }
    }
    Ok(flags)
}

fn is_rust(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "rs")
}

fn collect_names(path: &Path, names: &mut String) -> io::Result<()> {
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            collect_names(&entry?.path(), names)?;
        }
    } else if is_rust(path) {
        names.push_str(&names_in(&fs::read_to_string(path)?));
    }
    Ok(())
}

/// The names of the modules and tests in the Rust file `source`, or the whole text of the file if a macro generates a test's
/// name.
fn names_in(source: &str) -> String {
    let (mut names, mut is_test) = (String::new(), false);
    for line in source.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        is_test |= line.starts_with("#[test") || line.starts_with("#[tokio::test");
        let keyword = if is_test { "fn" } else { "mod" };
        let Some(name) = line.split([' ', '(', ';']).skip_while(|word| *word != keyword).nth(1) else {
            continue;
        };
        if name.starts_with('$') {
            return source.to_owned();
        }
        names.extend([name, "\n"]);
        is_test = false;
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_modules_and_tests_have_names() {
        let source = "// mod comment\npub(crate) mod a;\nfn helper() {}\n#[tokio::test]\n#[ignore]\nasync fn b() {}\nfn c() {}";
        assert_eq!(names_in(source), "a\nb\n");
        assert!(names_in("#[test]\nfn $name() {}\ncases!(generated);").contains("generated"));
    }

    #[test]
    fn a_crate_selects_only_its_own_binaries() {
        let packages = packages(&crate::generate::root()).unwrap();
        let flags = |name| named(&packages, name).map(|it| Vec::from_iter(matching([it], "").unwrap()));
        assert_eq!(flags("rpc").unwrap(), ["--lib", "--test=rpc"]);
        assert_eq!(flags("weir-rpc"), flags("rpc"));
        assert!(flags("brokr").unwrap_err().contains("broker, "));
    }

    #[test]
    fn a_word_selects_the_binaries_that_have_it() {
        let packages = packages(&crate::generate::root()).unwrap();
        let flags = |word| Vec::from_iter(matching(&packages, word).unwrap());
        assert_eq!(flags("tests::a_word_selects_the_binaries"), ["--lib"]);
        assert_eq!(flags("beside_kafka::"), ["--test=broker"]);
        assert_eq!(flags("log_dump::tests"), ["--bins"]);
        assert_eq!(flags("one_refused_commit"), ["--test=scripted"]);
        assert_eq!(flags("no_test_has_this_name"), [""; 0]);
    }
}
