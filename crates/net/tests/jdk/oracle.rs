//! The JVM that runs `Oracle.java`. The tests share it, and it exits with them.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;

pub(crate) const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/jdk");

static JVM: LazyLock<Mutex<Child>> = LazyLock::new(|| {
    let all = weir_testkit::required_variable("WEIR_ORACLE_CLASSPATH");
    let jars = all.rsplit(':').next().unwrap().trim_end_matches("/*");
    let mut java = Command::new("java");
    java.args(["-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", &format!("{jars}/*")]);
    // weir keeps the default of Java 17. Newer releases accept only 8 certificates from a client.
    java.arg("-Djdk.tls.maxCertificateChainLength=10");
    java.args([
        "--add-opens",
        "java.base/sun.security.tools.keytool=ALL-UNNAMED",
        &format!("{DIRECTORY}/Oracle.java"),
    ]);
    Mutex::new(java.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("java starts"))
});

/// The result of a command, or its exception.
pub(crate) fn ask(words: &[impl AsRef<str>]) -> Result<String, String> {
    let mut jvm = JVM.lock();
    let line: Vec<_> = words.iter().map(|word| STANDARD.encode(word.as_ref())).collect();
    jvm.stdin.as_mut().unwrap().write_all((line.join(" ") + "\n").as_bytes()).expect("the JVM runs");
    let mut response = String::new();
    // A temporary `BufReader` loses no output here, because the JVM writes only this one line per command.
    BufReader::new(jvm.stdout.as_mut().unwrap()).read_line(&mut response).unwrap();
    let (kind, text) = response.trim_end_matches('\n').split_once(' ').expect("the JVM responds");
    let text = String::from_utf8(STANDARD.decode(text).unwrap()).unwrap();
    if kind == "ok" { Ok(text) } else { Err(text) }
}
