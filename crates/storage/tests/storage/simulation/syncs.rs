//! Removes each sync of this crate in turn. The simulation must then fail, unless a comment says what else needs the sync.

use std::collections::HashSet;
use std::fs;
use std::panic::Location;
use std::path::{Path, PathBuf};

use weir_storage::disk::Op;

use super::{plan, run};

pub(super) type SyncSite = (Op, &'static Location<'static>);

/// How the comment begins that justifies a sync which the simulation does not need.
const JUSTIFICATION: &str = "// Not simulated:";
/// The same for only the sync of the directory, in a call that also syncs a file.
const DIRECTORY_JUSTIFICATION: &str = "// Not simulated (directory):";
/// How far above the sync that comment may begin.
const JUSTIFICATION_LINES: usize = 2;
const MAX_SEEDS: u64 = 1000;

fn sources(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] }).collect()
}

fn is_sync(line: &str) -> bool {
    let calls =
        [".sync_data(", ".sync_dir(", ".sync_if_present(", ".sync_file_system(", "::sync(", ".0.sync("];
    calls.iter().any(|call| line.contains(call))
        || (line.contains("disk") && line.contains(".replace") && line.contains(", true"))
}

/// The file and line of each sync in the source, and the lines above it. A function with `#[track_caller]` syncs for
/// its callers.
fn syncs_in_source() -> Vec<(PathBuf, u32, String)> {
    let mut found = Vec::new();
    for path in sources(Path::new("src")) {
        let text = fs::read_to_string(&path).unwrap();
        let lines: Vec<_> = text.lines().take_while(|line| *line != "mod tests {").collect();
        for index in (0..lines.len()).filter(|index| is_sync(lines[*index])) {
            let mut above = lines[..index].iter().rev();
            let comment = above.clone().take(JUSTIFICATION_LINES).copied().collect();
            above.find(|line| line.contains("fn "));
            if above.next().is_none_or(|line| line.trim() != "#[track_caller]") {
                found.push((Path::new("storage").join(&path), index as u32 + 1, comment));
            }
        }
    }
    found.sort();
    found
}

#[test]
#[ignore = "run by tests/all.sh --full"]
fn every_sync_is_needed() {
    let run_seed = |seed, removed_sync| {
        let (settings, steps) = plan(seed, false);
        run(settings, &steps, removed_sync)
    };
    let mut reached: HashSet<_> =
        (0..100).flat_map(|seed| run_seed(seed, None).unwrap().disk.sync_sites()).collect();
    let mut unexplained = Vec::new();
    for (path, line, comment) in syncs_in_source() {
        let sites: Vec<_> =
            reached.extract_if(|(_, it)| (Path::new(it.file()), it.line()) == (&path, line)).collect();
        let place = format!("{}:{line}", path.display());
        if comment.contains(JUSTIFICATION) {
            println!("{place}: justified by its comment");
            continue;
        } else if sites.is_empty() {
            unexplained.push(format!("{place} is never reached"));
        }
        for site in
            sites.into_iter().filter(|it| it.0 == Op::Sync || !comment.contains(DIRECTORY_JUSTIFICATION))
        {
            let failure = |seed| run_seed(seed, Some(site)).err().filter(|_| run_seed(seed, None).is_ok());
            match (0..MAX_SEEDS).find_map(|seed| Some((seed, failure(seed)?))) {
                Some((seed, violation)) => println!("{place} {:?}: seed {seed}: {violation}", site.0),
                None => unexplained.push(format!("{place} {:?} can be removed", site.0)),
            }
        }
    }
    assert!(unexplained.is_empty(), "{unexplained:#?}");
    assert!(reached.is_empty(), "`is_sync` does not recognize {reached:#?}");
}
