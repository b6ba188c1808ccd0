//! Hadoop's configuration, compared with Hadoop's own reading of it, and the failover between NameNodes.

use std::fmt::Write;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use weir_budget::Budget;

use super::configuration::{Configuration, fuzz};
use super::settings::{Settings, file_mode, name_service};
use crate::store::tests::config;
use crate::store::{Store, StoreKind};

const ENV: [(&str, &str); 2] = [("WEIR_SET", "127.0.0.9"), ("WEIR_EMPTY", "")];
type Files = Vec<(&'static str, String)>;

fn env(name: &str) -> Option<String> {
    ENV.iter().find(|it| it.0 == name).map(|it| it.1.to_owned())
}

fn property(name: &str, value: &str) -> String {
    format!("<property><name>{name}</name><value>{value}</value></property>")
}

fn xml(body: &str) -> String {
    format!(r#"<configuration xmlns:xi="http://www.w3.org/2001/XInclude">{body}</configuration>"#)
}

fn service(ids: &str, second: &str) -> String {
    property("dfs.nameservices", "ns")
        + &property("dfs.ha.namenodes.ns", ids)
        + &property("dfs.namenode.rpc-address.ns.nn1", "127.0.0.1:1")
        + &property("dfs.namenode.rpc-address.ns.nn2", second)
}

fn write_files(dir: &Path, files: &Files) {
    fs::create_dir_all(dir.join("sub")).unwrap();
    for (name, text) in files {
        fs::write(dir.join(name), text.replace("@DIR@", dir.to_str().unwrap())).unwrap();
    }
}

fn written_cases() -> Vec<Files> {
    let site = |body: String| vec![("hdfs-site.xml", xml(&body))];
    let mut cases = Vec::new();
    for ids in
        ["nn1,nn2", "nn1, nn2", "\n  nn2 ,\n  nn1\n", "nn1\nnn2", "nn1,,nn2,", "nn1,nn3,nn2", "nn1,nn2,nn1"]
    {
        cases.push(site(service(ids, "127.0.0.2:2")));
    }
    for address in [
        " 127.0.0.2:2\n",
        "${host}:2",
        "${env.WEIR_SET}:2",
        "${env.WEIR_EMPTY:-127.0.0.3}:2",
        "hdfs://127.0.0.2:2",
        "127.0.0.2",
        "${undefined}:2",
    ] {
        cases.push(site(service("nn1,nn2", address) + &property("host", "127.0.0.4")));
    }
    for umask in
        ["077", "0027", " 002 ", "22", "1077", "088", "u=rwx,g=rx,o=", "a=r,u+w", "go-w", "=rw", "u=z"]
    {
        cases.push(site(property("fs.permissions.umask-mode", umask)));
    }
    let part = xml(&service("nn1,nn2", "127.0.0.2:2"));
    for href in
        ["part.xml", "sub/outer.xml", "@DIR@/part.xml", "file://@DIR@/part.xml", "none.xml", "hdfs-site.xml"]
    {
        for fallback in [String::new(), format!("<xi:fallback>{}</xi:fallback>", property("fell", "back"))] {
            let mut files = site(format!(r#"<xi:include href="{href}">{fallback}</xi:include>"#));
            files.push(("part.xml", part.clone()));
            files.push(("sub/outer.xml", xml(r#"<xi:include href="part.xml"/>"#)));
            cases.push(files);
        }
    }
    for entity in ["part.xml", "none.xml"] {
        let doctype =
            format!(r#"<!DOCTYPE configuration [<!ENTITY part SYSTEM "{entity}"><!ENTITY e "x">]>"#);
        let text = doctype + &xml(&("&part;".to_owned() + &property("a", "&e;")));
        cases.push(vec![("hdfs-site.xml", text), ("part.xml", service("nn1,nn2", "127.0.0.2:2"))]);
    }
    cases.push(vec![("core-site.xml", "<configuration>".to_owned())]);
    cases
}

fn seeded_case(seed: u64) -> Files {
    let mut random = fastrand::Rng::with_seed(seed);
    let pieces = [
        "${a}",
        "${b}",
        "${c}",
        "${none}",
        "${",
        "}",
        "$",
        "{",
        " ",
        "a",
        "é",
        "${env.WEIR_SET}",
        "${env.WEIR_NONE}",
        "${env.WEIR_EMPTY-d}",
        "${env.WEIR_EMPTY:-d}",
        "${env.WEIR_NONE-d-e}",
        "${env.}",
        "&amp;",
    ];
    let mut body = |includes: bool| {
        let mut body = String::new();
        for _ in 0..random.usize(..5) {
            let name = random.choice(["a", "b", "c", "d"]).unwrap();
            let value: String = (0..random.usize(..4)).map(|_| random.choice(pieces).unwrap()).collect();
            let last = random.choice(["true", "false", " true"]).unwrap();
            body += &match random.usize(..8) {
                0 if includes => r#"<xi:include href="part.xml"/>"#.to_owned(),
                1 => format!(r#"<property name="{name}" value="{value}" final="{last}"/>"#),
                2 => property(name, &value).replace("</value>", &format!("</value><final>{last}</final>")),
                3 => property(&format!("\n {name} "), &format!("x<!-- c -->{value}<![CDATA[<]]>")),
                4 => xml(&property(name, &value)),
                _ => property(name, &value),
            };
        }
        xml(&body)
    };
    vec![("core-site.xml", body(true)), ("hdfs-site.xml", body(true)), ("part.xml", body(false))]
}

/// Describes a configuration in the same format as `HadoopOracle.java`.
fn describe(dir: &Path) -> String {
    let Ok(hadoop) = Configuration::load(Some(dir), &env) else { return "refused".to_owned() };
    let or_refused = |text: Option<String>| text.unwrap_or_else(|| "refused".to_owned());
    let mut text = String::new();
    for name in hadoop.names() {
        writeln!(text, "{name}={}", or_refused(hadoop.get(name).ok().flatten())).unwrap();
    }
    let umask = hadoop.get("fs.permissions.umask-mode").unwrap().unwrap_or_else(|| "022".to_owned());
    let mode = or_refused(file_mode(&umask).map(|mode| format!("{mode:o}")));
    format!(
        "{text}mode {mode}\nNameNodes {}",
        or_refused(name_service(&hadoop, "ns").ok().map(|it| it.join(",")))
    )
}

#[test]
#[ignore = "needs a JVM"]
fn the_configuration_is_read_as_hadoop_reads_it() {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    let interop =
        std::env::var_os("WEIR_INTEROP_DIR").map_or(manifest.join("../../target/interop"), PathBuf::from);
    let libs = interop.join("tier/hdfs/libs");
    assert!(libs.is_dir(), "Hadoop's jars are missing: run tests/tier/setup.sh");
    let root = tempfile::tempdir().unwrap();
    let cases: Vec<Files> = written_cases().into_iter().chain((0..400).map(seeded_case)).collect();
    let dirs: Vec<PathBuf> = (0..cases.len()).map(|index| root.path().join(index.to_string())).collect();
    dirs.iter().zip(&cases).for_each(|(dir, files)| write_files(dir, files));
    let output = Command::new("java")
        .args(["-XX:TieredStopAtLevel=1", "-Xss256k", "-cp"])
        .args([libs.join("*"), manifest.join("tests/HadoopOracle.java")])
        .args(&dirs)
        .envs(ENV)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let verdicts = dirs.iter().map(|dir| (fs::read_to_string(dir.join("verdict")).unwrap(), describe(dir)));
    let different: Vec<_> = cases.iter().zip(verdicts).filter(|(_, (hadoop, weir))| hadoop != weir).collect();
    assert!(
        different.is_empty(),
        "{} differ, as (files, (Hadoop, weir)): {:#?}",
        different.len(),
        &different[..different.len().min(8)]
    );
}

#[test]
fn seeded_corruption_never_panics_the_configuration() {
    for seed in 0..2000 {
        let (mut random, files) = (fastrand::Rng::with_seed(seed), seeded_case(seed));
        let mut data = [files[0].1.as_bytes(), files[seed as usize % 3].1.as_bytes()].join(&0);
        for _ in 0..random.usize(..3) {
            let at = random.usize(..data.len());
            data[at] = random.choice(*b"${}<>&\"- \xc3").unwrap();
        }
        fuzz(&data);
    }
}

#[test]
fn what_cannot_be_used_is_refused_with_the_reason() {
    let include = |href: &str| format!(r#"<xi:include href="{href}"/>"#);
    for (body, expected) in [
        (String::new(), "check dfs.ha.namenodes.ns"),
        (service("nn1,nn2", "${user.name}:2"), "has an undefined variable"),
        (include("http://127.0.0.1:1/site.xml"), "only local files"),
        (include("hdfs-site.xml"), "include each other"),
        (include("empty.xml").repeat(300), "too many files"),
        (property("a", &"x".repeat(3 << 20)), "more than 2 MiB"),
        (property("fs.permissions.umask-mode", "private"), "must look like 077"),
        (
            service("nn1", "") + &property("hadoop.security.authentication", " Kerberos "),
            "keytab=/no/such.keytab",
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        write_files(dir.path(), &vec![("hdfs-site.xml", xml(&body)), ("empty.xml", xml(""))]);
        let options = [
            ("hdfs.config.dir", dir.path().to_str().unwrap()),
            ("hdfs.kerberos.principal", "weir@WEIR.TEST"),
            ("hdfs.kerberos.keytab", "/no/such.keytab"),
        ];
        let config = config("hdfs://ns/tier", &options, &[]).unwrap();
        let error = Store::open(&config, Budget::root("remote", 0)).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn entities_and_variables_expand_to_a_bounded_size() {
    let large = "x".repeat(100_000);
    let with = |declarations: &str, value: String| {
        format!("<!DOCTYPE configuration [{declarations}]>{}", xml(&property("a", &value)))
    };
    let plain = format!("<!ENTITY e '{large}'>");
    let clients: String = (0..50).map(|n| property(&format!("dfs.client.{n}"), "${large}")).collect();
    for (text, expected) in [
        (with(&plain, "&e;".repeat(10)), "has no NameNode"),
        (with(&plain, "&e;".repeat(30)), "expand to more than 2 MiB"),
        (with(&format!("<!-- <!ENTITY e 'x'> -->{plain}"), "&e;".repeat(30)), "expand to more than 2 MiB"),
        (with(&format!("{plain}<!ENTITY f '&e;&e;&e;'>"), "&f;".repeat(10)), "expand to more than 2 MiB"),
        (with("<!ENTITY e SYSTEM 'part'>", "&e;".repeat(30)), "expand to more than 2 MiB"),
        (with("<!ENTITY e PUBLIC 'id' 'part'>", "&e;".repeat(30)), "expand to more than 2 MiB"),
        (with("<!ENTITY e '&e;'>", "&e;".to_owned()), "nest too deeply"),
        (with(&"<!ENTITY e 'x'>".repeat(257), String::new()), "are too many"),
        (xml(&(property("large", &large) + &clients)), "expand to more than 4 MiB"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        write_files(dir.path(), &vec![("hdfs-site.xml", text), ("part", large.clone())]);
        let config = config("hdfs://ns/tier", &[("hdfs.config.dir", dir.path().to_str().unwrap())], &[]);
        let error = Settings::load(&config.unwrap(), &env).err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn options_define_variables_and_override_final_properties() {
    let dir = tempfile::tempdir().unwrap();
    let umask = r#"<property name="fs.permissions.umask-mode" value="022" final="true"/>"#;
    write_files(dir.path(), &vec![("core-site.xml", xml(&(service("nn1, nn2", "${site}:2") + umask)))]);
    let options = [
        ("hdfs.config.dir", dir.path().to_str().unwrap()),
        ("hdfs.conf.site", "127.0.0.2"),
        ("hdfs.conf.fs.permissions.umask-mode", "077"),
    ];
    for url in ["hdfs://ns/tier", "hdfs://ns:8020/tier"] {
        let settings = Settings::load(&config(url, &options, &[]).unwrap(), &env).unwrap();
        assert_eq!(
            (settings.name_nodes.join(","), settings.file_mode),
            ("127.0.0.1:1,127.0.0.2:2".into(), 0o600)
        );
    }
}

#[tokio::test]
async fn one_request_tries_every_name_node_that_does_not_respond() {
    let dir = tempfile::tempdir().unwrap();
    let silent = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = silent.each_ref().map(|listener| listener.local_addr().unwrap().to_string());
    let mut body = property("dfs.ha.namenodes.ns", "0, 1, 2");
    for (id, address) in addresses.iter().enumerate() {
        body += &property(&format!("dfs.namenode.rpc-address.ns.{id}"), address);
    }
    write_files(dir.path(), &vec![("hdfs-site.xml", xml(&body))]);
    let options = [
        ("hdfs.config.dir", dir.path().to_str().unwrap()),
        ("request.timeout.ms", "900"),
        ("request.retries", "0"),
    ];
    let budget = Budget::root("remote", StoreKind::Hdfs.reserve_bytes());
    let store = Store::open(&config("hdfs://ns/tier", &options, &[]).unwrap(), budget).unwrap();
    let error = store.size("x").await.unwrap_err().to_string();
    assert!(addresses.iter().all(|it| error.contains(&format!("{it}: no response for 600 ms"))), "{error}");
}
