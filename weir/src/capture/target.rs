//! The target process: whether it is a JVM that accepts `jcmd`, as which user, and where its log directories are.

use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use weir_doctor::evidence::ServerProperties;

use super::Settings;

/// Kafka's default log directory.
const DEFAULT_LOG_DIR: &str = "/tmp/kafka-logs";

/// The JVM process from which evidence is captured.
#[derive(Debug)]
pub(crate) struct Target {
    /// The JVM's process id, as this process sees it.
    pub(crate) pid: u32,
    /// The JVM's effective user id.
    pub(crate) uid: u32,
    /// The JVM's effective group id.
    pub(crate) gid: u32,
    /// The path of the JVM's `java` executable.
    pub(crate) exe: Option<PathBuf>,
    /// Whether the JVM is in this process's mount namespace, and not in a container of its own.
    pub(crate) same_mounts: bool,
    /// The broker's settings, if the captured JVM is a Kafka broker.
    pub(crate) settings: Option<Settings>,
    /// The broker's id, if its settings give one.
    pub(crate) node_id: Option<i32>,
    /// The broker's log directories, as the JVM names them.
    pub(crate) log_dirs: Vec<PathBuf>,
}

impl Target {
    /// Looks a process up.
    ///
    /// # Errors
    /// There is no such process, it is no JVM, or it is another user's.
    pub(crate) fn of(pid: u32) -> Result<Self, String> {
        if !cfg!(target_os = "linux") {
            return Err(
                "capture needs Linux: run it on the broker's machine, then read its output here".to_owned()
            );
        }
        let status = fs::read_to_string(format!("/proc/{pid}/status"))
            .map_err(|error| format!("cannot inspect process {pid}: {error}"))?;
        let (uid, gid) = (effective(&status, "Uid:"), effective(&status, "Gid:"));
        let (Some(uid), Some(gid)) = (uid, gid) else {
            return Err(format!("/proc/{pid}/status has no user id"));
        };
        let own = rustix::process::geteuid().as_raw();
        if own != 0 && own != uid {
            let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
            return Err(format!(
                "process {pid} runs as {} and this command as {}, but a JVM accepts commands only from its own user. Run: sudo \
                 -u {} weir doctor capture --pid {pid} …",
                user(&users, uid),
                user(&users, own),
                name(&users, uid).map_or_else(|| format!("'#{uid}'"), str::to_owned),
            ));
        }
        let maps = fs::read(format!("/proc/{pid}/maps"))
            .map_err(|error| format!("cannot read the memory mappings of process {pid}: {error}"))?;
        if !maps.windows(9).any(|part| part == b"libjvm.so") {
            // The attach signal that `jcmd` sends would terminate a process that is not a JVM.
            return Err(format!("process {pid} is not a JVM: it has not loaded libjvm.so"));
        }
        let link = |path: String| fs::read_link(path).ok();
        let arguments = arguments(&fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default());
        let mut target = Self {
            pid,
            uid,
            gid,
            exe: link(format!("/proc/{pid}/exe")),
            same_mounts: link(format!("/proc/{pid}/ns/mnt")) == link("/proc/self/ns/mnt".to_owned()),
            settings: None,
            node_id: None,
            log_dirs: Vec::new(),
        };
        if let Some((file, overrides)) = broker(&arguments) {
            let path = PathBuf::from(file);
            let text = fs::read(target.seen(&path)).map_err(|error| format!("{}: {error}", path.display()));
            let (mut parsed, _) =
                text.as_ref().map_or_else(|_| Default::default(), |text| ServerProperties::parse(text));
            for setting in overrides {
                // Ignore a `--override` argument that Kafka rejects, because it has no effect on the broker.
                let _ = parsed.settings.set_override(&setting);
            }
            target.log_dirs = log_dirs(&parsed);
            let ids = ["node.id", "broker.id"].into_iter().filter_map(|name| parsed.text(name)?.parse().ok());
            target.node_id = ids.max().filter(|id| *id >= 0);
            let text = text.map(|text| String::from_utf8_lossy(&text).into_owned());
            target.settings = Some(Settings { path, text });
        }
        Ok(target)
    }

    /// Translates a path as the JVM sees it into one that this process can open.
    pub(crate) fn seen(&self, path: &Path) -> PathBuf {
        let pid = self.pid;
        match path.strip_prefix("/") {
            Ok(path) => Path::new(&format!("/proc/{pid}/root")).join(path),
            Err(_) => Path::new(&format!("/proc/{pid}/cwd")).join(path),
        }
    }

    /// Whether `path` names the same folder for the target JVM as for this process.
    pub(crate) fn sees(&self, path: &Path) -> bool {
        let identity = |path: &Path| fs::metadata(path).ok().map(|data| (data.dev(), data.ino()));
        identity(path).is_some_and(|here| identity(&self.seen(path)) == Some(here))
    }

    /// The JVM's resident anonymous memory, which includes all of its resident heap. It stands in for the heap's size if that is
    /// unknown.
    pub(crate) fn resident_bytes(&self) -> Option<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
        line.trim().strip_suffix(" kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
    }
}

/// The effective id, which is the second id after `label` in `/proc/N/status`.
fn effective(status: &str, label: &str) -> Option<u32> {
    let line = status.lines().find_map(|line| line.strip_prefix(label))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

fn name(users: &str, uid: u32) -> Option<&str> {
    users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(uid)).then_some(name)
    })
}

fn user(users: &str, uid: u32) -> String {
    name(users, uid).map_or_else(|| format!("user {uid}"), |name| format!("user {uid} ({name})"))
}

fn arguments(cmdline: &[u8]) -> Vec<String> {
    let words = cmdline.split(|byte| *byte == 0).filter(|word| !word.is_empty());
    words.map(|word| std::ffi::OsString::from_vec(word.to_vec()).to_string_lossy().into_owned()).collect()
}

/// The properties file that follows the broker's main class, and the values of `--override`.
fn broker(arguments: &[String]) -> Option<(&str, Vec<String>)> {
    let at = arguments.iter().position(|word| word == "kafka.Kafka")?;
    let rest = arguments.get(at + 1..)?;
    let file = rest.iter().find(|word| !word.starts_with('-')).map_or("", String::as_str);
    let overrides = rest
        .iter()
        .enumerate()
        .filter_map(|(index, word)| match word.strip_prefix("--override=") {
            Some(setting) => Some(setting.to_owned()),
            None if word == "--override" => rest.get(index + 1).cloned(),
            None => None,
        })
        .collect();
    Some((file, overrides))
}

fn log_dirs(settings: &ServerProperties) -> Vec<PathBuf> {
    let configured =
        settings.text("log.dirs").or_else(|| settings.text("log.dir")).unwrap_or(DEFAULT_LOG_DIR);
    let more = ["metadata.log.dir", "remote.log.storage.local.dir"]
        .into_iter()
        .filter_map(|name| settings.text(name));
    let all = configured.split(',').chain(more).map(str::trim).filter(|path| !path.is_empty());
    all.map(PathBuf::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_brokers_command_line_names_its_settings_and_its_logs() {
        let words = arguments(
            b"java\0-Xmx1g\0-cp\0/k/libs/*\0kafka.Kafka\0/etc/server.properties\0--override\0log.dirs=/d1, /d2\0--override=x=1\0",
        );
        let (file, overrides) = broker(&words).unwrap();
        assert_eq!(
            (file, overrides.as_slice()),
            ("/etc/server.properties", &["log.dirs=/d1, /d2".to_owned(), "x=1".to_owned()][..])
        );
        let (mut settings, _) = ServerProperties::parse(b"log.dirs=/a\nmetadata.log.dir=/m\n");
        assert_eq!(log_dirs(&settings), [PathBuf::from("/a"), PathBuf::from("/m")]);
        settings.settings.set_override(&overrides[0]).unwrap();
        assert_eq!(log_dirs(&settings), [PathBuf::from("/d1"), PathBuf::from("/d2"), PathBuf::from("/m")]);
        assert_eq!(log_dirs(&ServerProperties::default()), [PathBuf::from(DEFAULT_LOG_DIR)]);
        assert_eq!(broker(&arguments(b"java\0-jar\0x.jar\0")), None);
    }

    #[test]
    fn what_is_no_jvm_is_left_alone() {
        let own = Target::of(std::process::id()).unwrap_err();
        assert!(own.contains("is not a JVM"), "{own}");
        let absent = Target::of(u32::MAX).unwrap_err();
        assert!(absent.contains("cannot inspect process 4294967295"), "{absent}");
    }

    #[test]
    fn users_are_named() {
        let users = "root:x:0:0:root:/root:/bin/sh\nkafka:x:1001:1001::/:/bin/false\n";
        assert_eq!(user(users, 1001), "user 1001 (kafka)");
        assert_eq!(user(users, 7), "user 7");
        assert_eq!(effective("Name:\tx\nUid:\t1000\t1001\t1000\t1000\n", "Uid:"), Some(1001));
    }
}
