//! The output terminal: its width, and whether it uses colours.

use std::io::{IsTerminal, stdout};

/// The width of output that does not go to a terminal, or goes to one that does not report its width.
pub(crate) const PAGE_WIDTH: usize = 100;

/// The width of standard output, in columns.
pub(crate) fn width() -> usize {
    let size = stdout().is_terminal().then(|| rustix::termios::tcgetwinsize(stdout()));
    match size {
        Some(Ok(size)) if size.ws_col > 0 => usize::from(size.ws_col).clamp(40, 140),
        _ => PAGE_WIDTH,
    }
}

/// Whether to write to `stream` in colour. It must be a terminal other than `dumb`, and `NO_COLOR`
/// (<https://no-color.org>) must be unset or empty.
pub(crate) fn wants_colour(stream: &impl IsTerminal) -> bool {
    let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    stream.is_terminal() && !is_set("NO_COLOR") && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}
