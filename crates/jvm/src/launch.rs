//! Describes the program that a child JVM runs, and builds the command that starts it.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fmt, io};

use rustix::fs::{Access, access};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Signal, set_parent_process_death_signal};

use crate::files::{self, TemporaryDirectory};
use crate::{Denial, option_files, options};

/// The child's own classes. The jar is built from `java/` by `build-jar.sh` and committed, so that building weir needs
/// no JDK.
const JAR: &[u8] = include_bytes!("../host.jar");
const MIB: u64 = 1 << 20;
/// The JVM's memory for classes, compiled code, thread stacks and the compilers' arenas.
const OVERHEAD_BYTES: u64 = 192 * MIB;
/// Shorter secrets are not redacted, because they would match most messages by chance.
const MIN_SECRET_BYTES: usize = 4;

/// Both compilers stay enabled: only C2 uses the processor's instructions for AES, which TLS needs.
const OPTIONS: [&str; 9] = [
    "-Xms16m",
    "-XX:CICompilerCount=2",
    "-XX:-UsePerfData",
    "-XX:+ExitOnOutOfMemoryError",
    "-Djdk.nio.maxCachedBufferSize=1048576",
    "-Djava.awt.headless=true",
    "-Dlog4j.configuration=weir/host/log4j.properties",
    "-Dlog4j2.configurationFile=classpath:weir/host/log4j2.properties",
    "-Dlog4j2.disable.jmx=true",
];
const TEMPORARY_DIRECTORY_OPTION: &str = "-Djava.io.tmpdir=";
/// Suffixes of the files that Kafka's scripts leave out of the class path.
const AUXILIARY_JARS: [&str; 6] =
    ["-test.jar", "-test-sources.jar", "-src.jar", "-scaladoc.jar", "-javadoc.jar", "jar.asc"];

/// The limit on the anonymous memory of a child JVM whose heap has `heap_bytes`. A child that exceeds it is restarted.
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
    /// The message says whether the runtime or the jars are missing, and what to set.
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

/// The program that a child JVM runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// The child JVM runs Kafka's controller.
    Controller,
    /// Formats log directories with Kafka's storage tool. The child JVM does all of this work during its startup.
    StorageTool,
    /// Serves calls to a RemoteStorageManager.
    Plugin,
    /// Asks config providers for values, and exits. [`crate::query_providers`] runs it.
    ConfigProviders,
}

impl Program {
    /// The program's name on the command line, in metrics and in `/health`.
    pub fn id(self) -> &'static str {
        match self {
            Program::Controller => "controller_process",
            Program::StorageTool => "storage_tool",
            Program::Plugin => "storage_plugin",
            Program::ConfigProviders => "config_providers",
        }
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Program::Controller => "Kafka's controller",
            Program::StorageTool => "Kafka's storage tool",
            Program::Plugin => "the storage plug-in",
            Program::ConfigProviders => "the config providers",
        })
    }
}

/// Everything that is needed to start a child JVM.
#[derive(Clone)]
pub struct Launch {
    /// The program that the child runs.
    pub program: Program,
    /// The child's maximum heap in bytes, and the property that sets it.
    pub heap: (u64, &'static str),
    /// Further options of the JVM.
    pub options: Vec<String>,
    /// Whether the child inherits the agents and JMX settings of variables such as `JAVA_TOOL_OPTIONS`.
    pub inherits_agents: bool,
    /// Is called for each operation that a controller denies.
    pub on_denial: fn(&Denial<'_>),
    /// The arguments of the child's program. They are sent over its socket, not on the command line.
    pub arguments: Vec<String>,
    /// The properties of the child's program. They are sent over its socket, not on the command line.
    pub properties: BTreeMap<String, String>,
    /// Secret values to redact from the child's messages.
    pub secrets: Vec<String>,
    /// How long the child may take to send each heartbeat and, unless it is a controller, to start.
    pub timeout: Duration,
    /// An existing directory for the child's temporary files, in case the system's is read-only or forbids execution.
    pub spare_directory: Option<PathBuf>,
    installation: Installation,
    /// Whether some JVM options came from a file, where they may have been put to keep them off command lines.
    has_option_files: bool,
}

impl Launch {
    /// Describes the launch of a child JVM that has no arguments or properties yet.
    pub fn new(installation: Installation, program: Program, heap: (u64, &'static str)) -> Self {
        Self {
            program,
            heap,
            options: Vec::new(),
            inherits_agents: true,
            on_denial: |_| {},
            arguments: Vec::new(),
            properties: BTreeMap::new(),
            secrets: Vec::new(),
            timeout: Duration::from_secs(120),
            spare_directory: None,
            installation,
            has_option_files: false,
        }
    }

    /// Adds the options in `text`, and those in the files that it names, to [`Launch::options`].
    pub fn add_options(&mut self, text: &str, keeps_agents: bool) {
        let all = options::of_command_line(text, &mut self.has_option_files);
        self.options.extend(all.into_iter().filter(|it| keeps_agents || !options::is_agent_option(it)));
    }

    /// The arguments that pass the options of Kafka's scripts and [`Launch::options`]. If any came from a file, all go
    /// into a file in memory, which is added to `inherited`.
    fn option_arguments(&self, inherited: &mut Vec<File>) -> io::Result<Vec<String>> {
        let mut has_files = self.has_option_files;
        let mut all = options::of_scripts(|name| env::var(name).ok(), &mut has_files);
        all.extend(options::with_one_collector(&self.options).map(str::to_owned));
        if !has_files {
            return Ok(all);
        }
        let text = option_files::format_arguments(&all);
        Ok(vec![format!("@{}", inherit(inherited, "options", text.as_bytes())?)])
    }

    /// Formats a message from the child JVM as one line, with secrets redacted.
    pub fn redact(&self, message: &[u8]) -> String {
        // The child JVM's output is read line by line, so redact each line of a multi-line secret separately.
        let mut lines = Vec::from_iter(self.secrets.iter().flat_map(|secret| secret.lines()).map(str::trim));
        // Redact the longest secrets first, because one secret may contain another.
        lines.sort_by_key(|line| std::cmp::Reverse(line.len()));
        let hide = |message: String, secret: &str| message.replace(secret, "[hidden]");
        let message = String::from_utf8_lossy(message).into_owned();
        let message = lines.into_iter().filter(|it| it.len() >= MIN_SECRET_BYTES).fold(message, hide);
        message.replace(char::is_control, " ").trim().to_owned()
    }

    /// Builds the child's command. The child dies with the thread that spawns it.
    pub(crate) fn command(&self, temporary: Option<&TemporaryDirectory>) -> io::Result<Command> {
        let mut inherited = Vec::new();
        let jar = inherit(&mut inherited, "host.jar", JAR)?;
        let mut class_path = Vec::from_iter([Some(jar.into()), variable("CLASSPATH")].into_iter().flatten());
        class_path.extend(class_path_of(&self.installation.libs)?.into_iter().map(OsString::from));
        let mut command = Command::new(&self.installation.java);
        let mut temporary = temporary.map(TemporaryDirectory::path);
        for name in options::JVM_VARIABLES {
            match env::var(name).map(|text| options::of_jvm_variable(&text, self.inherits_agents)) {
                Ok(kept) if kept.is_empty() => command.env_remove(name),
                Ok(kept) => {
                    // The command line would override a directory that the operator has chosen in this variable.
                    temporary = temporary.filter(|_| !kept.contains(TEMPORARY_DIRECTORY_OPTION));
                    command.env(name, kept)
                }
                Err(_) => continue,
            };
        }
        let is_short_lived = matches!(self.program, Program::StorageTool | Program::ConfigProviders);
        command
            .args(OPTIONS)
            .args(
                temporary
                    .map(|path| OsString::from_iter([TEMPORARY_DIRECTORY_OPTION.as_ref(), path.as_os_str()])),
            )
            .args(is_short_lived.then_some("-XX:TieredStopAtLevel=1"))
            .args(self.option_arguments(&mut inherited)?)
            // A heap dump would write the providers' secrets to a file.
            .args((self.program == Program::ConfigProviders).then_some("-XX:-HeapDumpOnOutOfMemoryError"))
            .arg(format!("-Xmx{}m", self.heap.0 / MIB))
            .arg(format!("-XX:MaxDirectMemorySize={}", direct_bytes(self.heap.0)))
            .arg("-cp")
            .arg(class_path.join(OsStr::new(":")))
            .args(["weir.host.Main", self.program.id()])
            .env("MALLOC_ARENA_MAX", "1")
            // Only weir reports the service's state to systemd.
            .env_remove("NOTIFY_SOCKET")
            // Ctrl-C must reach only weir, whose controlled shutdown needs the controller.
            .process_group(0);
        if self.program == Program::StorageTool {
            // The tool reads its properties only from a file.
            command.arg(inherit(&mut inherited, "properties", properties_file(&self.properties).as_bytes())?);
        }
        prepare_child(&mut command, inherited);
        Ok(command)
    }
}

/// Adds a file in memory to those that a child inherits, and returns the child's path to it.
fn inherit(inherited: &mut Vec<File>, name: &str, content: &[u8]) -> io::Result<String> {
    let file = files::in_memory(name, content)?;
    let path = files::inherited_path(&file);
    inherited.push(file);
    Ok(path)
}

/// Formats a Java properties file in which every character is escaped.
fn properties_file(properties: &BTreeMap<String, String>) -> String {
    let escape = |text: &str| String::from_iter(text.encode_utf16().map(|unit| format!("\\u{unit:04x}")));
    String::from_iter(properties.iter().map(|(name, value)| format!("{}={}\n", escape(name), escape(value))))
}

/// Builds the class path from the files in `libs`, sorted by name as in Kafka's scripts, because a JVM would expand `*` in
/// directory order. Files that the scripts leave out come last, where they hide no class.
fn class_path_of(libs: &Path) -> io::Result<Vec<PathBuf>> {
    let mut names = Vec::new();
    for entry in libs.read_dir()? {
        let name = entry?.file_name();
        let text = name.to_string_lossy().into_owned();
        let is_auxiliary =
            AUXILIARY_JARS.iter().any(|it| text.ends_with(it)) || text.contains("connect-file");
        names.extend((!text.starts_with('.')).then_some((is_auxiliary, name)));
    }
    names.sort();
    Ok(names.into_iter().map(|(_, name)| libs.join(name)).collect())
}

/// Passes the `inherited` files to this child alone, and has the kernel kill the child when its parent dies. A child also
/// exits when its socket closes, but cannot while it is stopped or collecting garbage.
#[expect(unsafe_code, reason = "the signal and the flags can be set only between fork and exec")]
fn prepare_child(command: &mut Command, inherited: Vec<File>) {
    let prepare = move || -> io::Result<()> {
        inherited.iter().try_for_each(|file| fcntl_setfd(file, FdFlags::empty()))?;
        Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
    };
    // SAFETY: the closure makes only system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(prepare) };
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
                "{path:?} changed: run crates/jvm/build-jar.sh"
            );
        }
    }

    #[test]
    fn jars_are_searched_in_the_order_of_kafkas_scripts() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["b.jar", "a-test.jar", "kafka-1.jar", ".hidden.jar", "B.jar", "a.jar"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        let expected = ["B.jar", "a.jar", "b.jar", "kafka-1.jar", "a-test.jar"].map(|it| dir.path().join(it));
        assert_eq!(class_path_of(dir.path()).unwrap(), expected);
    }

    #[test]
    fn a_directory_without_kafkas_jars_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Installation::find(dir.path().to_str()).unwrap_err().contains("no kafka-storage-api jar"));
        assert!(Installation::find(dir.path().join("x").to_str()).unwrap_err().contains("cannot be read"));
    }
}
