//! What a child runs, and the command that starts it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fmt, io};

use rustix::fs::{Access, access};
use rustix::process::{Signal, set_parent_process_death_signal};

/// Built from `java/` by `build-jar.sh` and committed, so that building weir needs no JDK.
const JAR: &[u8] = include_bytes!("../host.jar");
const MIB: u64 = 1 << 20;
/// Classes, compiled code, thread stacks and the compiler's arenas.
const OVERHEAD_BYTES: u64 = 128 * MIB;
/// Shorter values would be found in most messages by chance.
const MIN_SECRET_BYTES: usize = 4;

const OPTIONS: [&str; 11] = [
    "-XX:+UseSerialGC",
    "-Xms16m",
    "-Xss512k",
    "-XX:TieredStopAtLevel=1",
    "-XX:-UsePerfData",
    "-XX:+ExitOnOutOfMemoryError",
    "-Djdk.nio.maxCachedBufferSize=1048576",
    "-Djava.awt.headless=true",
    "-Dlog4j.configuration=weir/host/log4j.properties",
    "-Dlog4j2.configurationFile=classpath:weir/host/log4j2.properties",
    "-Dlog4j2.disable.jmx=true",
];
/// Options of `KAFKA_OPTS` that size a broker's JVM, open its ports or name its log files.
const BROKER_OPTIONS: [&str; 5] = ["-X", "-javaagent", "-agent", "-Dcom.sun.management", "-Dlog4j"];

/// The most anonymous memory of a child with this heap. A child that exceeds it is restarted.
pub fn memory_bytes(heap_bytes: u64) -> u64 {
    heap_bytes.saturating_add(direct_bytes(heap_bytes)).saturating_add(OVERHEAD_BYTES)
}

fn direct_bytes(heap_bytes: u64) -> u64 {
    (heap_bytes / 4).max(32 * MIB)
}

/// A Java runtime and Kafka's jars.
#[derive(Clone, Debug)]
pub struct Installation {
    java: PathBuf,
    libs: PathBuf,
}

impl Installation {
    /// Finds the runtime as Kafka's scripts do, and the jars in `libs` or `$KAFKA_HOME/libs`. It starts nothing.
    ///
    /// # Errors
    /// Says which of the two is missing, and what to set.
    pub fn find(libs: Option<&str>) -> Result<Self, String> {
        let libs = (libs
            .map(PathBuf::from)
            .or_else(|| Some(Path::new(&variable("KAFKA_HOME")?).join("libs"))))
        .ok_or("set kafka.libs to the libs directory of your Kafka installation, or set KAFKA_HOME")?;
        let refuse = |why: &dyn fmt::Display| format!("kafka.libs is {}, {why}", libs.display());
        let entries =
            libs.read_dir().map_err(|error| refuse(&format_args!("which cannot be read: {error}")))?;
        let is_api_jar = |name: &str| name.contains("kafka-storage-api-") && name.ends_with(".jar");
        if !entries.flatten().any(|entry| entry.file_name().to_str().is_some_and(is_api_jar)) {
            return Err(refuse(
                &"which has no kafka-storage-api jar; set it to the libs directory of your Kafka installation",
            ));
        }
        if libs.as_os_str().as_encoded_bytes().contains(&b':') {
            return Err(refuse(&"but a class path cannot hold a colon"));
        }
        let mut candidates = match variable("JAVA_HOME") {
            Some(home) => vec![Path::new(&home).join("bin")],
            None => env::split_paths(&variable("PATH").unwrap_or_default()).collect(),
        }
        .into_iter()
        .map(|dir| dir.join("java"));
        let java = (candidates.find(|it| it.is_file() && access(it, Access::EXEC_OK).is_ok()))
            .ok_or("java was not found in JAVA_HOME or, without that, on the PATH; install a Java runtime")?;
        Ok(Self { java, libs })
    }
}

fn variable(name: &str) -> Option<OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

/// What a child does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Program {
    /// Runs Kafka's controller.
    Controller,
    /// Formats log directories with Kafka's storage tool. Its startup is all of its work.
    StorageTool,
    /// Serves calls to a RemoteStorageManager.
    Plugin,
}

impl Program {
    /// Its name on the command line, in metrics and in `/health`.
    pub fn id(self) -> &'static str {
        match self {
            Program::Controller => "controller_process",
            Program::StorageTool => "storage_tool",
            Program::Plugin => "storage_plugin",
        }
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Program::Controller => "Kafka's controller",
            Program::StorageTool => "Kafka's storage tool",
            Program::Plugin => "the storage plug-in",
        })
    }
}

/// All that is needed to start a child.
#[derive(Clone)]
#[non_exhaustive]
pub struct Launch {
    /// What it does.
    pub program: Program,
    /// Its largest heap, and the property that sets it.
    pub heap: (u64, &'static str),
    /// Further options of the JVM.
    pub options: Vec<String>,
    /// The program's arguments. They go over the socket.
    pub arguments: Vec<String>,
    /// The program's properties. They go over the socket.
    pub properties: BTreeMap<String, String>,
    /// Values that are removed from its messages.
    pub secrets: Vec<String>,
    /// How long it may take to start, and to send a heartbeat.
    pub timeout: Duration,
    installation: Installation,
}

impl Launch {
    /// A child without arguments and properties.
    pub fn new(installation: Installation, program: Program, heap: (u64, &'static str)) -> Self {
        Self {
            program,
            heap,
            options: Vec::new(),
            arguments: Vec::new(),
            properties: BTreeMap::new(),
            secrets: Vec::new(),
            timeout: Duration::from_secs(120),
            installation,
        }
    }

    /// A child's message on one line, without secrets.
    pub fn redact(&self, message: &[u8]) -> String {
        // Output is read by line.
        let mut lines = Vec::from_iter(self.secrets.iter().flat_map(|secret| secret.lines()).map(str::trim));
        // One secret may contain another.
        lines.sort_by_key(|line| std::cmp::Reverse(line.len()));
        let hide = |message: String, secret: &str| message.replace(secret, "[hidden]");
        let message = String::from_utf8_lossy(message).into_owned();
        let message = lines.into_iter().filter(|it| it.len() >= MIN_SECRET_BYTES).fold(message, hide);
        message.replace(char::is_control, " ").trim().to_owned()
    }

    /// The command, for which the jar is written to `dir`. The child dies with the thread that spawns it.
    pub(crate) fn command(&self, dir: &Path) -> io::Result<Command> {
        let jar = dir.join("host.jar");
        std::fs::write(&jar, JAR)?;
        let libs = self.installation.libs.join("*");
        let class_path = [Some(jar.into()), variable("CLASSPATH"), Some(libs.into())];
        let mut command = Command::new(&self.installation.java);
        command
            .args(OPTIONS)
            .args(inherited_options(&env::var("KAFKA_OPTS").unwrap_or_default()))
            .args(&self.options)
            .arg(format!("-Xmx{}m", self.heap.0 / MIB))
            .arg(format!("-XX:MaxDirectMemorySize={}", direct_bytes(self.heap.0)))
            .arg("-cp")
            .arg(class_path.into_iter().flatten().collect::<Vec<OsString>>().join(":".as_ref()))
            .args(["weir.host.Main", self.program.id()])
            .env("MALLOC_ARENA_MAX", "1")
            // Ctrl-C must reach only weir, whose controlled shutdown needs the controller.
            .process_group(0);
        end_with_parent(&mut command);
        Ok(command)
    }
}

fn inherited_options(kafka_opts: &str) -> impl Iterator<Item = &str> {
    kafka_opts.split_whitespace().filter(|option| !BROKER_OPTIONS.iter().any(|it| option.starts_with(it)))
}

/// A child also halts at the end of its socket, but not while it is stopped or collects garbage.
#[expect(unsafe_code, reason = "the signal can be set only between fork and exec")]
fn end_with_parent(command: &mut Command) {
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_jar_was_built_from_the_current_sources() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("java/weir/host");
        for path in dir.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
            let source = std::fs::read(&path).unwrap();
            assert!(
                JAR.windows(source.len()).any(|it| it == source),
                "{path:?} changed: run jvm/build-jar.sh"
            );
        }
    }

    #[test]
    fn a_child_inherits_kerberos_options_but_no_sizes_or_ports() {
        let options =
            "-Xmx16g -Djava.security.krb5.conf=/k  -javaagent:jmx.jar=7071 -XX:+UseG1GC --add-opens a/b=c";
        let kept: Vec<_> = inherited_options(options).collect();
        assert_eq!(kept, ["-Djava.security.krb5.conf=/k", "--add-opens", "a/b=c"]);
    }

    #[test]
    fn a_directory_without_kafkas_jars_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Installation::find(dir.path().to_str()).unwrap_err().contains("no kafka-storage-api jar"));
        assert!(Installation::find(dir.path().join("x").to_str()).unwrap_err().contains("cannot be read"));
    }
}
