//! The commands of the `weir` program, one module for each.

use std::io::{self, ErrorKind, IsTerminal, Write};

use indicatif::{ProgressBar, ProgressStyle};

pub(crate) mod acl;
mod admin;
#[cfg(feature = "broker")]
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod consume;
mod copy;
#[cfg(feature = "broker")]
pub(crate) mod demo;
pub(crate) mod doctor;
pub(crate) mod features;
mod figures;
pub(crate) mod generate;
pub(crate) mod group;
#[cfg(feature = "broker")]
pub(crate) mod image;
pub(crate) mod leaders;
#[cfg(feature = "broker")]
pub(crate) mod log;
pub(crate) mod offsets;
mod old_records;
mod partitions;
pub(crate) mod plan;
mod plan_jvm;
#[cfg(feature = "broker")]
mod plan_metrics;
#[cfg(feature = "broker")]
mod plan_ports;
#[cfg(feature = "broker")]
mod plan_takeover;
pub(crate) mod produce;
pub(crate) mod quota;
pub(crate) mod reassign;
pub(crate) mod records;
pub(crate) mod retention;
#[cfg(feature = "broker")]
pub(crate) mod server;
#[cfg(feature = "broker")]
mod server_signals;
pub(crate) mod topic;
pub(crate) mod transaction;
pub(crate) mod user;
mod user_offline;

/// A bar on standard error, if that is a terminal. It disappears when it is dropped.
fn progress_bar(length: u64, template: &str) -> ProgressBar {
    let bar = if io::stderr().is_terminal() { ProgressBar::new(length) } else { ProgressBar::hidden() };
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar
}

/// Prints warnings, such as notes about properties, on standard error.
#[cfg(feature = "broker")]
fn warn_of(notes: impl IntoIterator<Item = impl std::fmt::Display>) {
    for note in notes {
        let _ = writeln!(io::stderr(), "weir: {}", crate::harmless(&note.to_string()));
    }
}

/// Writes to standard output. A closed pipe is not an error.
pub(crate) fn print(text: &str) -> Result<(), String> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(format!("cannot write: {error}")),
        _ => Ok(()),
    }
}
