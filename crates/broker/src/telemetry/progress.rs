//! What a startup or a shutdown is doing, for a service manager that would otherwise time it out.
//!
//! Invariant: a report means that work has advanced. Work that hangs reports nothing, so the timeout still ends it.

use std::fmt::Display;
use std::sync::{OnceLock, mpsc};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The shortest time between two reports about the same step.
const REPORT_EVERY: Duration = Duration::from_secs(1);

type Observer = Box<dyn Fn(&str, Duration) + Send + Sync>;

/// The receiver of the reports. It is global because a process has one service manager.
static OBSERVER: OnceLock<Observer> = OnceLock::new();

/// Has `observer` called whenever a startup or a shutdown in this process advances. It gets a description of the step, and how
/// long that step may wait for other nodes before it fails by itself. It must not block. Only the first observer is kept.
pub fn observe_progress(observer: impl Fn(&str, Duration) + Send + Sync + 'static) {
    let _ = OBSERVER.set(Box::new(observer));
}

/// Reports that a step begins.
pub(crate) fn begin(step: impl Display) {
    begin_wait(step, Duration::ZERO);
}

/// Reports that a step begins which waits for other nodes, for at most `timeout`.
pub(crate) fn begin_wait(step: impl Display, timeout: Duration) {
    if let Some(observer) = OBSERVER.get() {
        observer(&step.to_string(), timeout);
    }
}

/// Reports that the current step has advanced, unless that was reported a moment ago.
pub(crate) fn advance(step: impl Display) {
    static REPORTED: Mutex<Option<Instant>> = Mutex::new(None);
    let mut reported = REPORTED.lock();
    if reported.is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
        *reported = Some(Instant::now());
        begin(step);
    }
}

/// Runs `work`, which blocks, and reports each change of the text that `describe` returns meanwhile.
pub(crate) fn watch<T>(describe: impl Fn() -> String + Sync, work: impl FnOnce() -> T) -> T {
    if OBSERVER.get().is_none() {
        return work();
    }
    let (describe, mut reported) = (&describe, describe());
    begin(&reported);
    std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        // If the thread cannot be started, the work runs without further reports.
        let _ = std::thread::Builder::new().name("weir-progress".to_owned()).spawn_scoped(scope, move || {
            while ended.recv_timeout(REPORT_EVERY) == Err(mpsc::RecvTimeoutError::Timeout) {
                let current = describe();
                if current != reported {
                    begin(&current);
                    reported = current;
                }
            }
        });
        work()
    })
}
