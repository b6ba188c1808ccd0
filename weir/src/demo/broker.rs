//! The broker of the demo: this program again, as a child process in a temporary directory.

use std::ffi::OsStr;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};

use super::{Options, memory};
use crate::properties::environment::configures_server;

/// How long the broker may take to become ready.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the broker may take to shut down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);
/// What the name of a demo's directory begins with.
const PREFIX: &str = "weir-demo-";
/// The file in a demo's directory that the demo keeps locked while it runs.
const OWNER: &str = "owner";
/// A directory younger than this is never removed, because its demo may still be creating it.
const GRACE: Duration = Duration::from_secs(60);
const DATA: &str = "data";
const LOG: &str = "server.log";
/// How many bytes from the end of the broker's log are shown when it fails to start.
const LOG_TAIL_BYTES: usize = 2000;

/// The demo broker's settings. Retention is short, so that the load does not fill the disk with records that nobody needs.
const PROPERTIES: [&str; 10] = [
    "log.segment.bytes=4194304",
    "log.retention.bytes=4194304",
    "log.retention.check.interval.ms=500",
    "log.initial.task.delay.ms=0",
    "log.segment.delete.delay.ms=0",
    "offsets.topic.num.partitions=1",
    "auto.create.topics.enable=false",
    "group.initial.rebalance.delay.ms=0",
    "node.id=1",
    // Use a large listen backlog: all clients connect at once, and one that overflows the backlog would retry only after a
    // second.
    "socket.listen.backlog.size=2000",
];

const TIERING: [&str; 4] = [
    "remote.log.storage.system.enable=true",
    "remote.log.storage.manager.class.name=org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
    "remote.log.manager.task.interval.ms=200",
    "rlmm.config.remote.log.metadata.topic.num.partitions=1",
];

/// The size of the port range from which the demo broker's ports are chosen.
const PORTS: u64 = 2_500;

/// A running broker; killed when dropped.
pub(super) struct BrokerProcess {
    command: Command,
    child: Child,
    kafka: SocketAddr,
    http: SocketAddr,
    // The broker's temporary directory, which is removed on drop after the process has been killed. It must be declared
    // before the lock file `_owner`, so that the lock is held until then.
    dir: tempfile::TempDir,
    // A locked file that tells other runs of the demo that this directory is in use.
    _owner: File,
}

/// Creates a demo's directory in `root`, and removes the directories that killed demos left behind.
fn make_dir(root: &Path) -> io::Result<(tempfile::TempDir, File)> {
    for entry in std::fs::read_dir(root)?.flatten() {
        if entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()) && is_abandoned(&entry.path())
        {
            // Ignore a failure to remove an earlier demo's abandoned directory; it is left to whoever cleans the parent
            // directory.
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
    let dir = tempfile::Builder::new().prefix(OsStr::new(PREFIX)).tempdir_in(root)?;
    let owner = File::create(dir.path().join(OWNER))?;
    flock(&owner, FlockOperation::NonBlockingLockExclusive)?;
    Ok((dir, owner))
}

/// Whether a directory was created by a run of `weir demo` that has ended.
fn is_abandoned(dir: &Path) -> bool {
    let Ok(metadata) = std::fs::symlink_metadata(dir) else { return false };
    let is_ours = metadata.is_dir() && metadata.uid() == rustix::process::geteuid().as_raw();
    let is_old = metadata.modified().is_ok_and(|at| at.elapsed().is_ok_and(|age| age >= GRACE));
    is_ours
        && is_old
        && File::open(dir.join(OWNER))
            .is_ok_and(|owner| flock(&owner, FlockOperation::NonBlockingLockExclusive).is_ok())
}

/// Two free ports below the ephemeral range. An outgoing connection could take an ephemeral port before the
/// broker listens, even the self-connection of a client that waits for the broker.
fn two_ports() -> Result<(u16, u16), String> {
    let first = RandomState::new().hash_one(0) % PORTS;
    let mut numbers = (first..first + PORTS).map(|number| 12_500 + (number % PORTS) as u16);
    let mut next = || {
        numbers
            .find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok())
            .ok_or("cannot find a free port")
    };
    Ok((next()?, next()?))
}

impl BrokerProcess {
    /// Starts a broker and waits until it is healthy.
    pub(super) async fn start(options: &Options, is_tiered: bool) -> Result<Self, String> {
        let root = options.dir.clone().unwrap_or_else(std::env::temp_dir);
        let (dir, owner) = make_dir(&root)
            .map_err(|error| format!("cannot create a directory in {}: {error}", root.display()))?;
        let log_path = dir.path().join(LOG);
        let log = File::create(&log_path).map_err(|error| format!("{}: {error}", log_path.display()))?;
        let program =
            std::env::current_exe().map_err(|error| format!("cannot locate the weir executable: {error}"))?;
        let (kafka, http) = two_ports()?;
        let mut command = Command::new(program);
        command.args(["server", "--end-with-parent"]);
        // Do not pass the user's Kafka environment variables to the demo broker: they are meant for another server, and may
        // name its directories.
        for (name, _) in std::env::vars_os().filter(|(name, _)| configures_server(name)) {
            command.env_remove(name);
        }
        let store = format!("rsm.config.dir={}", dir.path().join("remote").display());
        let tiering = TIERING.map(str::to_string).into_iter().chain([store]).filter(|_| is_tiered);
        for setting in PROPERTIES.map(str::to_string).into_iter().chain(tiering).chain([
            format!("log.dirs={}", dir.path().join(DATA).display()),
            format!("listeners=PLAINTEXT://127.0.0.1:{kafka}"),
            format!("http.listener=127.0.0.1:{http}"),
            format!("memory.budget.bytes={}", options.budget),
        ]) {
            command.arg("--override").arg(setting);
        }
        let child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .map_err(|error| format!("cannot start the broker: {error}"))?;
        let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut broker =
            BrokerProcess { command, child, kafka: address(kafka), http: address(http), dir, _owner: owner };
        broker.ready().await?;
        Ok(broker)
    }

    /// Waits until the broker responds over HTTP.
    pub(super) async fn ready(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        while memory::fetch(self.http).await.is_err() {
            let ended = self
                .child
                .try_wait()
                .map_err(|error| format!("cannot monitor the broker process: {error}"))?;
            if ended.is_some() || Instant::now() > deadline {
                let log = self.log();
                let tail = &log[log.len().saturating_sub(LOG_TAIL_BYTES)..];
                return Err(format!("the broker failed to start:\n{}", String::from_utf8_lossy(tail)));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Sends SIGKILL and launches a new process on the same directory.
    pub(super) fn crash(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        self.child = self.command.spawn()?;
        Ok(())
    }

    fn log(&self) -> Vec<u8> {
        std::fs::read(self.dir.path().join(LOG)).unwrap_or_default()
    }

    /// The first ERROR line of the broker's log. A panic is logged as an ERROR.
    pub(super) fn first_error(&self) -> Option<String> {
        String::from_utf8_lossy(&self.log()).lines().find(|line| line.contains(" ERROR ")).map(str::to_owned)
    }

    /// The free space on the broker's disk, or `u64::MAX` if the file system does not report it.
    pub(super) fn free_disk_bytes(&self) -> u64 {
        rustix::fs::statvfs(self.dir.path())
            .map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// The broker's log directory.
    pub(super) fn data_dir(&self) -> PathBuf {
        self.dir.path().join(DATA)
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The address of the broker's Kafka listener.
    pub(super) fn kafka(&self) -> SocketAddr {
        self.kafka
    }

    /// The address of the broker's HTTP listener.
    pub(super) fn http(&self) -> SocketAddr {
        self.http
    }

    /// Stops the broker with SIGTERM, as an operator would.
    pub(super) async fn stop(mut self) {
        let asked =
            Pid::from_raw(self.child.id() as i32).is_some_and(|pid| kill_process(pid, Signal::TERM).is_ok());
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        while asked && matches!(self.child.try_wait(), Ok(None)) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        // Killing and waiting for the broker process do nothing if it has already stopped.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn a_demo_removes_the_directories_of_killed_ones_and_no_others() {
        let root = tempfile::tempdir().unwrap();
        let make = |name: &str, is_old: bool| {
            let dir = root.path().join(name);
            std::fs::create_dir(&dir).unwrap();
            let owner = File::create(dir.join(OWNER)).unwrap();
            if is_old {
                File::open(&dir).unwrap().set_modified(SystemTime::now() - 2 * GRACE).unwrap();
            }
            owner
        };
        drop(make("weir-demo-killed", true));
        drop(make("weir-demo-begins", false));
        drop(make("another", true));
        let lives = make("weir-demo-lives", true);
        flock(&lives, FlockOperation::NonBlockingLockExclusive).unwrap();
        let (dir, _owner) = make_dir(root.path()).unwrap();
        let mut left: Vec<_> =
            std::fs::read_dir(root.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
        left.sort();
        let mut wanted =
            ["another", "weir-demo-begins", "weir-demo-lives"].map(|name| root.path().join(name)).to_vec();
        wanted.push(dir.path().to_path_buf());
        wanted.sort();
        assert_eq!(left, wanted);
    }
}
