//! Records the panics and ERROR lines of every server in this process, so that a test cannot pass over them.

use std::io::{self, Write};
use std::sync::Once;

use parking_lot::Mutex;

static SEEN: Mutex<Vec<String>> = Mutex::new(Vec::new());
static EXPECTED: Mutex<Vec<&str>> = Mutex::new(Vec::new());

struct Recorder;

impl Write for Recorder {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        SEEN.lock().push(String::from_utf8_lossy(line).into_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn record() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        tracing_subscriber::fmt()
            .with_max_level(tracing::Level::ERROR)
            .with_ansi(false)
            .with_writer(|| Recorder)
            .init();
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            // A panic from a test's own assertion need not be recorded, because it fails that test by itself.
            if !info.location().is_some_and(|at| at.file().contains("/tests/")) {
                SEEN.lock().push(info.to_string());
            }
            print(info);
        }));
    });
}

/// Allows ERROR lines that contain `text`.
pub(crate) fn expect(text: &'static str) {
    EXPECTED.lock().push(text);
}

/// Asserts that no panic or unexpected ERROR line was logged. Tests run in parallel, so the test that fails here may not be
/// the one that caused it.
pub(crate) fn assert_none() {
    let mut seen = std::mem::take(&mut *SEEN.lock());
    seen.retain(|line| !EXPECTED.lock().iter().any(|text| line.contains(text)));
    assert!(seen.is_empty(), "panics or unexpected ERROR lines: {seen:#?}");
}
