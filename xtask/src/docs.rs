//! Generates `docs/reference/properties.md` from the property table.
//!
//! The crate that owns the table writes the page; it is run, not linked, so that this program builds while the code
//! that it generates does not.

use crate::{cargo, generate};

/// Writes the pages.
///
/// # Errors
/// If the page cannot be generated or written.
pub fn write() -> Result<(), String> {
    cargo::run(cargo::workspace("build").args(["--example", "properties"]))?;
    let made = cargo::command(cargo::output_directory()?.join("examples/properties"))
        .stderr(std::process::Stdio::inherit())
        .output()
        .map_err(|error| format!("cannot run the example `properties`: {error}"))?;
    if !made.status.success() {
        return Err(format!("cannot generate docs/reference/properties.md: {}", made.status));
    }
    let path = generate::root().join("docs/reference/properties.md");
    std::fs::write(&path, made.stdout).map_err(|error| format!("{}: {error}", path.display()))
}
