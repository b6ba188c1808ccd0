//! Runs Java config providers in a child JVM that lives for one query. `java/weir/host/ConfigProviders.java` is the other end.
//!
//! The JVM's output is discarded once it runs weir's code, because a provider may print secrets that weir does not know.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::process::{Child, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::BufMut;
use parking_lot::Mutex;
use rustix::net::{RecvFlags, recv};

use crate::faults::MISSING_CLASS;
use crate::files::{self, TemporaryDirectory};
use crate::frame::{self, HEARTBEAT_ID, START_ID, read_response};
use crate::process::{self, EXIT_TIMEOUT, OUT_OF_MEMORY_CODE};
use crate::{Launch, Response, Status, output, put_bytes};

/// The maximum total size of the values and error messages for one query.
const MAX_RESULT_BYTES: usize = 1 << 20;
/// How long the providers get to close after their last result.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const EXIT_POLL: Duration = Duration::from_millis(500);
/// How much of the output of a JVM that cannot start is read.
const STARTUP_OUTPUT_BYTES: usize = 16 * 1024;
const STARTUP_OUTPUT_LINES: usize = 3;

/// Is held while a JVM runs, because the memory plan counts only one.
static RUNNING: Mutex<()> = Mutex::new(());
static IS_CANCELLED: AtomicBool = AtomicBool::new(false);

/// Makes the running query and all later ones fail, so that a provider that hangs does not delay the exit of this process.
pub fn cancel_provider_queries() {
    IS_CANCELLED.store(true, Ordering::Relaxed);
}

/// A config provider, and what to ask it for.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ProviderQuery {
    /// The name of a class that implements Kafka's `ConfigProvider`.
    pub class: String,
    /// The argument of the provider's `configure`. The values may be secrets.
    pub parameters: BTreeMap<String, String>,
    /// The keys of each path. The provider's `get` is called once for each path.
    pub keys: BTreeMap<String, BTreeSet<String>>,
}

/// For each path and key, the provider's value, or the reason why there is none.
pub type ProvidedValues = BTreeMap<(String, String), Result<String, String>>;

/// Starts a JVM for [`crate::Program::ConfigProviders`], and blocks until it has exited. The result has an entry for each
/// query, which is an error if that provider cannot be created. `timeout_property` is the source of [`Launch::timeout`].
///
/// # Errors
/// The JVM did not start, ended early, or exceeded its limit of time, memory or result size.
pub fn query_providers(
    mut launch: Launch,
    timeout_property: &str,
    queries: &[ProviderQuery],
) -> Result<Vec<Result<ProvidedValues, String>>, String> {
    let _alone = RUNNING.lock();
    let mut results = Results::new(queries);
    let ended = run(&launch, timeout_property, &request(queries), &mut results)
        .unwrap_or_else(|error| Err(format!("cannot be started: {error}")));
    // An error message may quote a value that the provider has returned for another key.
    launch.secrets.extend(results.values());
    match ended {
        Ok(()) => Ok(results.finish(|message| launch.redact(message))),
        Err(what) => {
            let place = results.next_class().map(|class| format!(", while it ran {class}"));
            let what = launch.redact(what.as_bytes());
            Err(format!("the JVM of {} {what}{}", launch.program, place.unwrap_or_default()))
        }
    }
}

fn request(queries: &[ProviderQuery]) -> Vec<u8> {
    let mut body = Vec::new();
    body.put_u32(queries.len() as u32);
    for ProviderQuery { class, parameters, keys } in queries {
        put_bytes(&mut body, class);
        body.put_u32(parameters.len() as u32);
        parameters.iter().flat_map(|(name, value)| [name, value]).for_each(|text| put_bytes(&mut body, text));
        body.put_u32(keys.len() as u32);
        for (path, keys) in keys {
            put_bytes(&mut body, path);
            body.put_u32(keys.len() as u32);
            keys.iter().for_each(|key| put_bytes(&mut body, key));
        }
    }
    frame::request(START_ID, &body)
}

/// Runs the JVM. The inner error continues a sentence that begins with the JVM's name.
fn run(
    launch: &Launch,
    timeout_property: &str,
    request: &[u8],
    results: &mut Results<'_>,
) -> io::Result<Result<(), String>> {
    let temporary = TemporaryDirectory::new(None);
    let ((socket, input), output) = (UnixStream::pair()?, files::in_memory("output", &[])?);
    let mut child = (launch.command(temporary.as_ref())?)
        .stdin(OwnedFd::from(input))
        .stdout(output.try_clone()?)
        .stderr(output.try_clone()?)
        .spawn()?;
    let exchanged = exchange(launch, &child, &socket, request, results);
    let grace = match exchanged {
        Ok(()) => CLOSE_TIMEOUT,
        Err(Failure::Exited) => EXIT_TIMEOUT,
        Err(_) => Duration::ZERO,
    };
    let status = process::end(&mut child, grace)?;
    Ok(exchanged.map_err(|failure| match failure {
        Failure::Exited => explain_exit(launch, status, &output),
        Failure::TimedOut => {
            format!("did not finish within {} ms ({timeout_property})", launch.timeout.as_millis())
        }
        Failure::Other(what) => what,
    }))
}

enum Failure {
    Exited,
    TimedOut,
    Other(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::WouldBlock => Self::TimedOut,
            ErrorKind::InvalidData => Self::Other(format!("is broken: {error}")),
            _ => Self::Exited,
        }
    }
}

fn exchange(
    launch: &Launch,
    child: &Child,
    mut socket: &UnixStream,
    request: &[u8],
    results: &mut Results<'_>,
) -> Result<(), Failure> {
    let began = Instant::now();
    socket.set_write_timeout(Some(launch.timeout))?;
    socket.write_all(request)?;
    loop {
        if IS_CANCELLED.load(Ordering::Relaxed) {
            return Err(Failure::Other("was stopped, because the server is shutting down".to_owned()));
        }
        let left = launch.timeout.checked_sub(began.elapsed()).filter(|it| !it.is_zero());
        let left = left.ok_or(Failure::TimedOut)?;
        // The socket stays open after the JVM's exit if a process that a provider has started holds it.
        let had_exited = process::has_exited(child);
        socket.set_read_timeout(Some(left.min(EXIT_POLL)))?;
        match recv(socket, &mut [0_u8; 1][..], RecvFlags::PEEK) {
            Err(_) if had_exited => return Err(Failure::Exited),
            Err(_) => continue,
            Ok(_) => socket.set_read_timeout(Some(left))?,
        }
        let (id, response) = read_response(&mut socket)?;
        if id == HEARTBEAT_ID {
            process::check_memory(launch, process::anonymous_bytes(child)).map_err(Failure::Other)?;
        } else if results.add(id, response).map_err(Failure::Other)? {
            return Ok(());
        }
    }
}

fn explain_exit(launch: &Launch, status: ExitStatus, output: &File) -> String {
    if status.code() == Some(OUT_OF_MEMORY_CODE) {
        return format!("ran out of memory (raise {})", launch.heap.1);
    }
    let mut bytes = vec![0; STARTUP_OUTPUT_BYTES];
    let length = output.read_at(&mut bytes, 0).unwrap_or(0);
    let lines = bytes[..length].split(|it| *it == b'\n');
    let lines = lines.filter(|it| !it.is_empty() && !output::is_echo_of_options(it));
    match Vec::from_iter(lines.take(STARTUP_OUTPUT_LINES).map(String::from_utf8_lossy)).join("; ") {
        text if text.is_empty() => format!("ended with {status}"),
        text => format!("ended with {status}; its output was: {text}"),
    }
}

/// Collects the JVM's responses. Each provider has one result for its creation, followed by one for each of its keys. Their
/// ids count from 1, a long value arrives in several responses with one id, and a response to the request ends them.
struct Results<'a> {
    queries: &'a [ProviderQuery],
    expected: usize,
    received: Vec<Response>,
    bytes: usize,
}

fn result_count(query: &ProviderQuery) -> usize {
    1 + query.keys.values().map(BTreeSet::len).sum::<usize>()
}

impl<'a> Results<'a> {
    fn new(queries: &'a [ProviderQuery]) -> Self {
        Self { queries, expected: queries.iter().map(result_count).sum(), received: Vec::new(), bytes: 0 }
    }

    /// Adds a response, and returns whether it was the last. Input is untrusted.
    fn add(&mut self, id: u64, response: Response) -> Result<bool, String> {
        self.bytes += response.payload.len();
        if self.bytes > MAX_RESULT_BYTES {
            return Err(format!("returned more than {MAX_RESULT_BYTES} bytes"));
        }
        let count = self.received.len();
        if id == START_ID && response.status != Status::Done {
            return Err(format!("failed: {}", String::from_utf8_lossy(&response.payload)));
        } else if id == START_ID && count == self.expected {
            return Ok(true);
        } else if id == count as u64 + 1 && count < self.expected {
            self.received.push(response);
        } else if let Some(last) = self.received.last_mut()
            && (id, last.status, response.status) == (count as u64, Status::Done, Status::Done)
        {
            last.payload.extend(response.payload);
        } else {
            return Err(format!("is broken: response {id} follows response {count}"));
        }
        Ok(false)
    }

    fn values(&self) -> impl Iterator<Item = String> {
        let values = self.received.iter().filter(|it| it.status == Status::Done);
        values.map(|it| String::from_utf8_lossy(&it.payload).into_owned())
    }

    /// The class of the provider whose result is the next to arrive.
    fn next_class(&self) -> Option<&str> {
        let mut end = 0;
        let is_incomplete = |query: &&ProviderQuery| {
            end += result_count(query);
            end > self.received.len()
        };
        self.queries.iter().find(is_incomplete).map(|query| query.class.as_str())
    }

    fn finish(self, redact: impl Fn(&[u8]) -> String) -> Vec<Result<ProvidedValues, String>> {
        let mut received = self.received.into_iter();
        let mut next = |missing: &dyn Fn() -> String| match received.next() {
            Some(Response { status: Status::Done, payload }) => {
                String::from_utf8(payload).map_err(|_| "the value is not UTF-8".to_owned())
            }
            Some(Response { status: Status::NotFound, .. }) | None => Err(missing()),
            Some(Response { payload, .. }) => Err(redact(&payload)),
        };
        let of_provider = |ProviderQuery { class, keys, .. }: &ProviderQuery| {
            let created = next(&|| format!("the class {class} {MISSING_CLASS}"));
            let mut values = ProvidedValues::new();
            for (path, key) in keys.iter().flat_map(|(path, keys)| keys.iter().map(move |key| (path, key))) {
                let value =
                    next(&|| format!("{class} has no value for the key {key:?} of the path {path:?}"));
                values.insert((path.clone(), key.clone()), value);
            }
            created.map(|_| values)
        };
        self.queries.iter().map(of_provider).collect()
    }
}

/// Fuzzes the collection of the config providers' results.
pub(crate) fn fuzz(mut data: &[u8]) {
    let keys = BTreeMap::from([("path".to_owned(), BTreeSet::from(["a", "b"].map(str::to_owned)))]);
    let queries = [ProviderQuery { keys, ..ProviderQuery::default() }, ProviderQuery::default()];
    let mut results = Results::new(&queries);
    while let Ok((id, response)) = read_response(&mut data) {
        match results.add(id, response) {
            Ok(false) => assert!(results.received.len() <= 4 && results.bytes <= MAX_RESULT_BYTES),
            Ok(true) => return assert_eq!(results.finish(|_| String::new()).len(), queries.len()),
            Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: Status, payload: &[u8]) -> Response {
        Response { status, payload: payload.to_vec() }
    }

    fn query() -> ProviderQuery {
        let keys = BTreeMap::from([("p".to_owned(), BTreeSet::from(["a", "b"].map(str::to_owned)))]);
        ProviderQuery { class: "Vault".to_owned(), keys, ..ProviderQuery::default() }
    }

    #[test]
    fn a_value_may_be_split_inside_a_character() {
        let queries = [query()];
        let mut results = Results::new(&queries);
        for (id, payload) in [(1, &b""[..]), (2, b"\xc3"), (2, b"\xa9")] {
            assert_eq!(results.add(id, response(Status::Done, payload)), Ok(false));
        }
        assert_eq!(results.next_class(), Some("Vault"));
        assert!(results.add(START_ID, response(Status::Done, b"")).unwrap_err().contains("is broken"));
        assert_eq!(results.add(3, response(Status::NotFound, b"")), Ok(false));
        assert_eq!(results.add(START_ID, response(Status::Done, b"")), Ok(true));
        let values = Vec::from_iter(results.finish(|_| String::new()).remove(0).unwrap().into_values());
        assert_eq!(values[0].as_deref(), Ok("é"));
        assert!(values[1].as_ref().unwrap_err().contains("no value for the key \"b\""));
    }

    #[test]
    fn the_results_are_limited() {
        let queries = [query()];
        let mut results = Results::new(&queries);
        assert_eq!(results.add(1, response(Status::Done, &vec![0; MAX_RESULT_BYTES])), Ok(false));
        assert!(results.add(2, response(Status::Done, b"x")).unwrap_err().contains("more than"));
    }

    #[test]
    fn responses_in_any_order_cause_no_panic() {
        let mut random = weir_testkit::rng();
        for _ in 0..2000 {
            let mut frames = Vec::new();
            for id in [1, 2, 2, 3, 4, START_ID] {
                frames.put_u64(if random.u8(..8) == 0 { random.u64(..6) } else { id });
                frames.put_u8(random.u8(..8).saturating_sub(4));
                put_bytes(&mut frames, vec![random.u8(..); random.usize(..3)]);
            }
            fuzz(&frames);
        }
    }
}
