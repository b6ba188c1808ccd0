//! Runs the user's scripts as Bitnami's image does: before the node starts, and once for each volume.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{Access, access};

use super::{Container, bitnami};

const DIRECTORY: &str = "/docker-entrypoint-initdb.d";
const MARKER: &str = "/bitnami/kafka/.user_scripts_initialized";

/// Runs the scripts that are due, and then `check`. If either fails, the next startup runs them again.
pub(super) fn run(
    container: &mut Container,
    check: impl Fn(&Container) -> Result<(), String>,
) -> Result<(), String> {
    if !Path::new(DIRECTORY).exists() || Path::new(MARKER).exists() {
        return Ok(());
    }
    if !bitnami::is_meant(container) {
        container
            .warnings
            .push(format!("{DIRECTORY} is ignored, because no setting is one of Bitnami's image"));
        return Ok(());
    }
    let entries = fs::read_dir(DIRECTORY).map_err(|error| format!("cannot read {DIRECTORY}: {error}"))?;
    let visible = entries.flatten().filter(|it| !it.file_name().as_encoded_bytes().starts_with(b"."));
    let mut scripts: Vec<PathBuf> =
        visible.map(|it| it.path()).filter(|it| it.extension().is_some_and(|it| it == "sh")).collect();
    scripts.sort();
    for script in &scripts {
        let name = script.display();
        if !container.has_kafka {
            return Err(format!(
                "{name} would be ignored; remove it, or use the image that is built with --target jvm"
            ));
        }
        let code =
            if access(script, Access::EXEC_OK).is_ok() { r#""$0""# } else { r#"set -euo pipefail; . "$0""# };
        let status = Command::new("bash").args(["-c", code]).arg(script).status();
        if !status.map_err(|error| format!("cannot run {name}: {error}"))?.success() {
            return Err(format!(
                "{name} has failed; it runs before the node starts, and this image lacks Bitnami's shell libraries"
            ));
        }
    }
    check(container)?;
    if !scripts.is_empty()
        && let Err(error) = fs::create_dir_all("/bitnami/kafka").and_then(|()| fs::write(MARKER, ""))
    {
        container
            .warnings
            .push(format!("the next startup runs {DIRECTORY} again: cannot write {MARKER}: {error}"));
    }
    Ok(())
}
