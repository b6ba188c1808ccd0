//! Runs an Apache Kafka node, with broker and controller in one process, in a temporary directory.
//!
//! A wrapper shell starts Kafka and holds a pipe from the test process as its standard input. When the test process ends for
//! any reason, the pipe closes and the shell kills Kafka.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use weir_testkit::free_port;

/// How long the Kafka node may take to start on a busy machine.
const START_LIMIT: Duration = Duration::from_secs(240);

/// A shell script that runs a command and kills it when standard input is closed.
const KEEPER: &str = r#""$@" </dev/null & node=$!; cat >/dev/null; kill -9 "$node"; wait"#;

/// A running Apache Kafka node, which is stopped on drop.
pub(crate) struct Kafka {
    keeper: Child,
    address: SocketAddr,
    dir: TempDir,
}

impl Kafka {
    /// Formats a directory at the metadata version `level`, and starts a Kafka node from the jars in `libs`. The given
    /// properties are added to the required ones.
    pub(crate) fn start(libs: &str, level: &str, properties: &str) -> Kafka {
        let dir = tempfile::tempdir().unwrap();
        let (port, controller_port) = (free_port(), free_port());
        let file = dir.path().join("server.properties");
        // Set Kafka's root log level to ERROR, because DescribeConfigs reports it. That is weir's level in these tests, and
        // the default of Kafka 4.x.
        let logging = dir.path().join("log4j.properties");
        let lines = "log4j.rootLogger=ERROR,out\nlog4j.appender.out=org.apache.log4j.ConsoleAppender\n\
                     log4j.appender.out.layout=org.apache.log4j.SimpleLayout\n";
        std::fs::write(&logging, lines).unwrap();
        std::fs::write(
            &file,
            format!(
                "node.id=7\n{properties}\nlog.dirs={}\n\
                 listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}\n\
                 controller.quorum.voters=7@127.0.0.1:{controller_port}\n",
                dir.path().join("data").display()
            ),
        )
        .unwrap();
        let output = File::create(dir.path().join("output")).unwrap();
        let java = [
            "java".to_string(),
            "-Xmx512m".to_string(),
            "-XX:+UseSerialGC".to_string(),
            "-XX:TieredStopAtLevel=1".to_string(),
            format!("-Dlog4j.configuration=file:{}", logging.display()),
            "-cp".to_string(),
            format!("{}/*", libs.trim_end_matches("/*")),
        ];
        let format = Command::new(&java[0])
            .args(&java[1..])
            .args(["kafka.tools.StorageTool", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-r", level, "-c"])
            .arg(&file)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        assert!(format.status.success(), "{}", String::from_utf8_lossy(&format.stderr));
        let keeper = Command::new("sh")
            .args(["-c", KEEPER, "sh"])
            .args(&java)
            .arg("kafka.Kafka")
            .arg(&file)
            .stdin(Stdio::piped())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn()
            .unwrap();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut kafka = Kafka { keeper, address, dir };
        let deadline = Instant::now() + START_LIMIT;
        while TcpStream::connect(address).is_err() {
            assert!(kafka.keeper.try_wait().unwrap().is_none(), "Kafka ended:\n{}", kafka.output());
            assert!(Instant::now() < deadline, "Kafka does not listen:\n{}", kafka.output());
            std::thread::sleep(Duration::from_millis(20));
        }
        kafka
    }

    /// The address on which the Kafka node listens.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// The Kafka node's log directory.
    pub(crate) fn log_dir(&self) -> String {
        self.dir.path().join("data").display().to_string()
    }

    fn output(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("output")).unwrap_or_default()
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        drop(self.keeper.stdin.take());
        // Wait for the wrapper shell, which exits once Kafka has stopped. An error means that it has exited already.
        let _ = self.keeper.wait();
    }
}
