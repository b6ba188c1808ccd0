//! Tests of certificate chains and key stores that openssl and keytool generate. A JVM presents each one to another JVM and
//! to weir, in real TLS handshakes.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use weir_budget::{Budget, ChunkPool};
use weir_net::sasl::jaas::parse_module;
use weir_net::sasl::oauthbearer::Endpoint;
use weir_net::tls::{Acceptor, ClientTls, HandshakeLimits, ServerTls, TlsMemory, TlsSettings};
use weir_net::{ConnectionState, Receiver, Transport, WINDOW_BYTES};

use crate::oracle::{self, ask};

/// The certificate chains that the JDK accepts and weir refuses. Each entry has the test case's name, a phrase from weir's
/// error, and a phrase from the text in docs/reference/tls.md that documents it.
const STRICTER: &[(&str, &str, &str)] = &[
    ("issued by a trusted version 1 certificate from an authority", "is not an authority", "not self-signed"),
    (
        "a trusted certificate that has expired",
        "expired on",
        "expired certificate that is itself in the trust store",
    ),
    ("many namesakes before the intermediate", "too many possible issuers", "more than 40"),
    ("the peer's key is P-521", "alert", "P-521 key needs TLS 1.3"),
    ("2.5.29.15=DER:0500", "malformed extension", "malformed extension"),
    ("the root's key is rsa:1024", "RSA with 1024 bits", "fewer than 2048"),
    ("the peer's key is rsa:1024", "RSA with 1024 bits", "fewer than 2048"),
    ("the root's key is ed448", "Ed448", "Ed448"),
    ("the peer's key is ed448", "(Ed448)", "Ed448"),
    ("the peer's key is ed448", "alert", "Ed448"),
    ("the root's key is rsa-pss", "RSASSA-PSS", "RSASSA-PSS"),
    ("the peer's key is rsa-pss", "type of key is not supported", "RSASSA-PSS"),
    ("the peer's key is rsa-pss", "alert", "RSASSA-PSS"),
    ("signed with P-256:-sha1", "SHA-1", "SHA-1"),
    ("signed with rsa:2048:-sha1", "SHA-1", "SHA-1"),
    ("signed with P-256:-sha224", "SHA-224", "SHA-224"),
    ("permitted directory: /O=Ｅxample/CN=a", "name constraints", "Unicode normalization"),
    ("a root's constraints are violated", "name constraints", "trusted authority's own name constraints"),
    ("501 names and 500 constraints", "more than 250000 comparisons", "250,000 comparisons"),
    ("host: DNS:*.com", "not valid for the host name", "`*.com`"),
    ("a trusted certificate that is revoked", "is revoked", "entry of the trust store that a CRL lists"),
    ("a trusted intermediate that is revoked", "is revoked", "entry of the trust store that a CRL lists"),
];
/// The key stores that the JDK accepts and weir refuses.
const STRICTER_STORES: &[(&str, &str, &str)] = &[
    ("store-rsa:1024.p12", "RSA with 2048", "2048 to 4096"),
    ("store-rsa-pss.p12", "RSASSA-PSS", "RSASSA-PSS"),
    ("store-RC2-128.p12", "keytool -importkeystore", "128-bit RC2"),
    ("store-RC4-128.p12", "keytool -importkeystore", "RC4"),
    ("store-SHA1-RC4-128.pem", "openssl pkcs8", "RC4"),
    ("store-MD5-DES.pem", "openssl pkcs8", "PBE-MD5-DES"),
];
const DOCS: &str = include_str!("../../../../docs/reference/tls.md");
const PASSWORD: &str = "changeit";
const EURO_PASSWORD: &str = "change\u{20ac}";

/// The directory in which `corpus.sh` generates the test certificates, and that script's output.
static CORPUS: LazyLock<(String, String)> = LazyLock::new(|| {
    let directory = format!("{}/jdk-corpus", env!("CARGO_TARGET_TMPDIR"));
    let _ = std::fs::remove_dir_all(&directory);
    std::fs::create_dir_all(&directory).unwrap();
    let mut script = Command::new("bash");
    script.args([format!("{}/corpus.sh", oracle::DIRECTORY), weir_testkit::rounds(25).to_string()]);
    let made = script.current_dir(&directory).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let keytool = |store: &str, arguments: &str| {
        let kind = if store.ends_with("jks") { "JKS" } else { "PKCS12" };
        let password = password_of(store);
        let mut words = vec!["keytool".to_owned(), "-keystore".to_owned(), format!("{directory}/{store}")];
        let rest =
            format!("{arguments} -noprompt -storetype {kind} -storepass {password} -keypass {password}");
        words.extend(rest.split(' ').map(|word| word.replace("./", &format!("{directory}/"))));
        ask(&words).unwrap();
    };
    for store in ["keytool.p12", "keytool.jks"] {
        keytool(store, "-importcert -alias root -file ./root.crt");
    }
    for (store, key) in [
        ("256.p12", "EC -groupname secp256r1"),
        ("384.jks", "EC -groupname secp384r1"),
        ("521.p12", "EC -groupname secp521r1"),
        ("rsa.jks", "RSA -keysize 2048"),
        ("ed25519.p12", "Ed25519"),
        ("euro.jks", "EC"),
    ] {
        keytool(&format!("store-keytool-{store}"), &format!("-genkeypair -dname CN=broker -keyalg {key}"));
    }
    let export = "pkcs12 -in store-keytool-256.p12 -passin pass:changeit -passout pass:changeit -out store-exported.pem -nodes";
    assert!(
        Command::new("openssl").args(export.split(' ')).current_dir(&directory).status().unwrap().success()
    );
    (directory, String::from_utf8(made.stdout).unwrap())
});

fn password_of(store: &str) -> &'static str {
    if store.contains("euro") { EURO_PASSWORD } else { PASSWORD }
}

fn path(name: &str) -> String {
    if name.is_empty() { String::new() } else { format!("{}/{name}", CORPUS.0) }
}

/// Returns the paths of the trust store, the identity and the CRLs of the test case `name`.
fn files_of(name: &str) -> Vec<String> {
    let case = CORPUS.1.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('|')).unwrap();
    case.split('|').map(path).collect()
}

fn settings(properties: &[(&str, &str)]) -> TlsSettings {
    let mut settings = TlsSettings::default();
    properties.iter().for_each(|(name, value)| assert!(settings.set(name, name, value)));
    settings
}

fn trusting(trust: &str, crls: &str, host: &str) -> TlsSettings {
    settings(&[
        ("ssl.keystore.location", &path("own.pem")),
        ("ssl.truststore.location", trust),
        ("ssl.truststore.password", PASSWORD),
        ("ssl.crl.location", crls),
        ("ssl.client.auth", "required"),
        ("ssl.endpoint.identification.algorithm", if host.is_empty() { "" } else { "https" }),
    ])
}

/// Runs weir's side of a TLS handshake in which the JVM presents `identity` in `role`. Returns the user name if the JVM is
/// the client.
fn handshake(settings: &TlsSettings, [role, version, identity, host]: [&str; 4]) -> Result<String, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port().to_string();
        let words = ["present", role, version, identity, &port].map(str::to_owned);
        let peer = tokio::task::spawn_blocking(move || ask(&words));
        let (stream, address) = listener.accept().await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (state, memory) =
            (Arc::new(ConnectionState::new(1, address, 0)), Budget::root("memory", 8 << 20));
        let receiver =
            Receiver::new(Transport::plaintext(stream), state, memory.clone(), ChunkPool::of(WINDOW_BYTES));
        let outcome = if role == "client" {
            let tls = ServerTls::load(settings).map_err(|error| error.to_string())?;
            let limits = HandshakeLimits { count: 1, threads: 1, timeout: Duration::from_secs(120) };
            let acceptor = Acceptor::new(TlsMemory::new(memory.clone(), memory.clone()), memory, limits);
            acceptor.accept(&tls, &receiver).await.map(|principal| principal.name().to_owned())
        } else {
            let tls = ClientTls::load(settings).map_err(|error| error.to_string())?;
            tls.connect(if host.is_empty() { "localhost" } else { host }, &receiver)
                .await
                .map(|()| String::new())
        };
        if outcome.is_ok() {
            peer.await.unwrap().expect("the JVM completes the handshake too");
        }
        outcome.map_err(|error| error.to_string())
    })
}

/// The results of comparing weir with the JDK on a set of test certificates.
#[derive(Default)]
struct Comparison {
    both_accept: usize,
    both_refuse: usize,
    /// The indexes of the documented differences for which a test confirmed that weir is stricter than the JDK.
    stricter: BTreeSet<usize>,
    wrong: Vec<String>,
}

impl Comparison {
    fn add(
        &mut self,
        (name, how): (&str, &str),
        (jdk, weir): (Result<String, String>, Result<String, String>),
        stricter: &[(&str, &str, &str)],
    ) {
        let line = format!("{name} ({how})\n  JDK:  {jdk:?}\n  weir: {weir:?}");
        println!("{line}");
        let says = |words: &str| weir.as_ref().is_err_and(|error| error.contains(words));
        let entry = stricter.iter().position(|(known, words, _)| *known == name && says(words));
        match (jdk, weir, entry) {
            (Ok(theirs), Ok(ours), _) if ours.is_empty() || ours == theirs => self.both_accept += 1,
            // A brace in an error message means that a Rust structure's debug output leaked into it.
            (_, Err(error), _) if error.contains('{') => self.wrong.push(line),
            (Err(_), Err(_), _) => self.both_refuse += 1,
            (Ok(_), Err(_), Some(entry)) => {
                self.stricter.insert(entry);
            }
            _ => self.wrong.push(line),
        }
    }

    fn finish(self, stricter: &[(&str, &str, &str)]) -> (usize, usize) {
        println!(
            "both accept {}, both refuse {}, stricter {}",
            self.both_accept,
            self.both_refuse,
            self.stricter.len()
        );
        assert!(self.wrong.is_empty(), "{} differences:\n{}", self.wrong.len(), self.wrong.join("\n"));
        let docs = DOCS.split_whitespace().collect::<Vec<_>>().join(" ");
        for (index, (name, _, entry)) in stricter.iter().enumerate() {
            assert!(self.stricter.contains(&index), "weir is not stricter about {name}");
            assert!(docs.contains(entry), "docs/reference/tls.md lacks {entry:?}");
        }
        (self.both_accept, self.both_refuse)
    }
}

#[test]
#[ignore = "needs a JVM"]
fn weir_trusts_the_chains_that_the_jdk_trusts_except_the_listed_ones() {
    let mut comparison = Comparison::default();
    for (index, line) in CORPUS.1.lines().enumerate() {
        let [name, trust, identity, crls, host] = line.split('|').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let [trust, identity, crls] = [trust, identity, crls].map(path);
        let versions = ["TLSv1.3", "TLSv1.2"];
        for (turn, role) in
            ["broker", "client"].into_iter().enumerate().take(if host.is_empty() { 2 } else { 1 })
        {
            // Run both TLS versions only for the cases about the peer's key. The other cases alternate between the versions.
            let count = if name.starts_with("the peer's key") { 2 } else { 1 };
            for version in versions.into_iter().cycle().skip(index + turn).take(count) {
                let jdk = ask(&["verdict", role, version, &identity, &path("own.pem"), &trust, &crls, host]);
                let weir = handshake(&trusting(&trust, &crls, host), [role, version, &identity, host]);
                comparison.add((name, &format!("{role}, {version}")), (jdk, weir), STRICTER);
            }
        }
    }
    let (accepted, refused) = comparison.finish(STRICTER);
    assert!(accepted > 150 && refused > 150, "the corpus is one-sided");
}

#[test]
#[ignore = "needs a JVM"]
fn weir_serves_the_key_stores_that_kafka_serves_except_the_listed_ones() {
    let mut comparison = Comparison::default();
    for file in std::fs::read_dir(Path::new(&CORPUS.0)).unwrap() {
        let name = file.unwrap().file_name().into_string().unwrap();
        let Some((_, extension)) = name.strip_prefix("store-").and_then(|it| it.rsplit_once('.')) else {
            continue;
        };
        let kind = extension.replace("p12", "pkcs12").to_uppercase();
        for password in [password_of(&name), "change?"] {
            let key_password = if name == "store-exported.pem" { "" } else { password };
            let jdk = ask(&["serve", &path(&name), &kind, password, key_password]);
            let store = settings(&[
                ("ssl.keystore.location", &path(&name)),
                ("ssl.keystore.password", password),
                ("ssl.key.password", key_password),
            ]);
            let weir = handshake(&store, ["client", "TLSv1.3", "", ""]).map(|_| String::new());
            comparison.add((&name, password), (jdk, weir), STRICTER_STORES);
        }
    }
    assert!(comparison.finish(STRICTER_STORES).0 >= 14);
}

#[test]
#[ignore = "needs a JVM"]
fn startup_warns_of_trusted_certificates_and_crls_that_will_not_work() {
    for (name, words) in [
        ("a certificate from the root", ""),
        ("a trusted self-signed certificate", ""),
        ("the root's key is P-521", ""),
        (
            "the root's key is rsa:1024",
            "\"CN=rsa:1024\" cannot be used: it has a key that is not supported (RSA with 1024 bits)",
        ),
        ("the root's key is ed448", "(Ed448)"),
        ("a root without keyCertSign", "lacks keyCertSign"),
        ("a root of version 1", "can issue certificates for any name"),
        ("a trusted certificate that has expired", "expired on"),
        ("not in inter.crl", "\"CN=root\" has no CRL"),
        ("not in expired.crl", "the CRL of \"CN=root\" expired on"),
        ("not in forged.crl", "\"CN=root\" has only CRLs that another key signed"),
        ("not in early.crl", "\"CN=root\" has no current CRL"),
        ("not in renewed.crl", ""),
        ("listed by another key with the root's name", ""),
    ] {
        let files = files_of(name);
        let tls = ServerTls::load(&trusting(&files[0], &files[2], "")).unwrap();
        let warnings: String = tls.warnings().iter().map(ToString::to_string).collect();
        assert!(warnings.contains(words) && warnings.is_empty() == words.is_empty(), "{name}: {warnings}");
        // Check the CRL problem that `/health` would report.
        let problem = tls.expired_crl();
        assert_eq!(problem.is_some(), words.contains("CRL"), "{name}: {problem:?}");
        assert!(problem.is_none_or(|it| it.contains(words)), "{name}");
    }
}

#[test]
#[ignore = "needs a JVM"]
fn a_store_that_trusts_nothing_is_refused_only_where_peers_are_verified() {
    let mut settings = trusting(&path("unmarked.p12"), "", "");
    assert!(ClientTls::load(&settings).unwrap_err().to_string().contains("marked as trusted"));
    for mode in ["none", "requested", "required"] {
        settings.set("ssl.client.auth", "ssl.client.auth", mode);
        assert_eq!(ServerTls::load(&settings).is_ok(), mode == "none", "{mode}");
    }
}

#[tokio::test]
#[ignore = "needs a JVM"]
async fn an_oauth_endpoint_uses_a_replaced_crl() {
    let (files, crls) = (files_of("host: its address"), path("endpoint.crl"));
    let server = ServerTls::load(&settings(&[("ssl.keystore.location", &files[1])])).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, timeout) = (format!("https://{}/", listener.local_addr().unwrap()), Duration::from_secs(120));
    let options =
        format!("Module required ssl.truststore.location={:?} ssl.crl.location={crls:?};", files[0]);
    std::fs::copy(path("expired.crl"), &crls).unwrap();
    let endpoint = Endpoint::new(&url, Some(&parse_module(&options).unwrap()), timeout).unwrap();
    for (list, is_current) in [("expired.crl", false), ("root.crl", true), ("expired.crl", false)] {
        std::fs::copy(path(list), &crls).unwrap();
        let handshake = async {
            let (stream, address) = listener.accept().await.unwrap();
            let (state, memory) =
                (Arc::new(ConnectionState::new(1, address, 0)), Budget::root("memory", 8 << 20));
            let receiver = Receiver::new(
                Transport::plaintext(stream),
                state,
                memory.clone(),
                ChunkPool::of(WINDOW_BYTES),
            );
            let limits = HandshakeLimits { count: 1, threads: 1, timeout };
            let acceptor = Acceptor::new(TlsMemory::new(memory.clone(), memory.clone()), memory, limits);
            acceptor.accept(&server, &receiver).await.is_ok()
        };
        let (is_trusted, response) = tokio::join!(handshake, endpoint.get());
        assert_eq!(is_trusted, is_current, "{list}: {response:?}");
    }
}
