//! The steps of the reference incident that need no dump: the topics' limits, where a value is set, and the threads' load.

use weir_doctor::diagnosis::{Diagnosis, verify};
use weir_doctor::verify::{HEALTH_CHECKS, Options, Outcome};

use super::{bundle, report};

const INCIDENT: &str = "java.lang.OutOfMemoryError: Cannot reserve 77908729 bytes of direct buffer memory (allocated: \
    17134924451, limit: 17179869184)\n\tat sun.nio.ch.Util.getTemporaryDirectBuffer(Util.java:1)\n\
    \tat kafka.network.Processor.poll(SocketServer.scala:1)\n\nlog.dirs=/data\nlisteners=PLAINTEXT://:9092\n\
    num.network.threads=40\nnum.io.threads=64\nremote.log.reader.threads=200\n\n";

fn cluster(topic_bytes: u64) -> String {
    format!(
        "All configs for broker 1 are:\n  \
         num.io.threads=60 sensitive=false synonyms={{DYNAMIC_BROKER_CONFIG:num.io.threads=60, STATIC_BROKER_CONFIG:num.io.threads=64}}\n  \
         num.network.threads=40 sensitive=false synonyms={{STATIC_BROKER_CONFIG:num.network.threads=40}}\n\
         All configs for topic small are:\n  max.message.bytes=1000 sensitive=false synonyms={{}}\n\
         Dynamic configs for topic traces are:\n  max.message.bytes={topic_bytes} sensitive=false synonyms={{}}\n"
    )
}

fn load(network: f64, readers: f64, queued: u64) -> String {
    format!(
        "kafka_network_socketserver_networkprocessoravgidlepercent {network}\n\
         kafka_server_kafkarequesthandlerpool_requesthandleravgidlepercent 0.9\n\
         kafka_log_remote_remotelogmanager_remotelogreaderavgidlepercent {readers}\n\
         kafka_log_remote_remotelogmanager_remotelogreadertaskqueuesize {queued}\n"
    )
}

#[test]
fn request_handlers_are_sized_by_the_request_until_the_topics_are_known() {
    let text = report(INCIDENT);
    for part in [
        "64 request handlers × 74.30 MiB",
        "admits batches of 74.30 MiB",
        "--bootstrap-server",
        "the agent's status",
    ] {
        assert!(text.contains(part) && !text.contains("replica fetchers or a plugin"), "{part}: {text}");
    }
    let text = report(&(INCIDENT.to_owned() + &cluster(80 << 20)));
    for part in [
        "60 request handlers × 80 MiB",
        "num.io.threads=60: a dynamic config of this broker",
        "num.network.threads=40: the properties file",
        "max.message.bytes=83886080: the topic \"traces\"",
    ] {
        assert!(text.contains(part) && !text.contains("admits batches"), "{part}: {text}");
    }
    assert!(!report(&(INCIDENT.to_owned() + &cluster(2000))).contains("request handlers ×"));
}

#[test]
fn a_fix_names_what_outranks_the_file() {
    let cleaner = |origin: &str| {
        report(&format!(
            "java.lang.OutOfMemoryError: Java heap space\n\tat kafka.log.SkimpyOffsetMap.<init>(OffsetMap.scala:1)\n\n\
             All configs for broker 1 are:\n  log.cleaner.dedupe.buffer.size=2000000000 sensitive=false \
             synonyms={{{origin}:log.cleaner.dedupe.buffer.size=2000000000}}\n"
        ))
    };
    let text = cleaner("DYNAMIC_DEFAULT_BROKER_CONFIG");
    assert!(
        text.contains("buffer.size is a dynamic config of all brokers, which outranks the file"),
        "{text}"
    );
    assert!(!cleaner("STATIC_BROKER_CONFIG").contains("outranks the file"));
    for (topic_bytes, is_named) in [(104_000_000, true), (100_000_000, false)] {
        let input = format!("{INCIDENT}message.max.bytes=100000000\n\n{}", cluster(topic_bytes));
        let text = report(&input);
        assert_eq!(text.contains("that has its own, such as \"traces\""), is_named, "{text}");
    }
}

#[test]
fn the_idle_ratios_and_the_queue_size_the_pools() {
    let text = report(&(INCIDENT.to_owned() + &load(0.9, 0.95, 2)));
    for part in [
        "set num.network.threads=8 (now 40)",
        "set num.io.threads=14 (now 64)",
        "set remote.log.reader.threads=37",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    let text = report(&(INCIDENT.to_owned() + &load(0.2, 0.8, 10)));
    assert!(text.contains("set remote.log.reader.threads=100 (now 200)"), "{text}");
    assert!(
        !text.contains("set num.network.threads") && !text.contains("lower num.network.threads"),
        "{text}"
    );
}

#[test]
fn less_than_half_of_the_threads_needs_a_restart() {
    for (idle, action, needs_restart) in
        [(0.75, "set num.network.threads=20 ", false), (0.78, "set num.network.threads=18 ", true)]
    {
        let input = INCIDENT.to_owned() + &load(idle, 0.95, 2);
        let findings = Diagnosis::of(&bundle(input.as_bytes()), &[]).findings;
        let mut fixes = findings.iter().flat_map(|finding| &finding.remedies);
        let fix = fixes.find(|fix| fix.action.en.starts_with(action));
        assert_eq!(fix.map(|fix| fix.needs_restart), Some(needs_restart), "{findings:?}");
    }
}

#[test]
fn a_change_that_harms_the_broker_fails_its_verification() {
    let outcomes = |text: &str, required: &[&str]| {
        let bundle = bundle(text.as_bytes());
        let options =
            Options { required: required.iter().map(|id| (*id).to_owned()).collect(), ..Options::default() };
        let checks = verify(&bundle, &[], &options).checks;
        HEALTH_CHECKS.map(|id| checks.iter().find(|check| check.id == id).map(|check| check.outcome))
    };
    let behind = |count: u64| format!("kafka_server_replicamanager_underreplicatedpartitions {count}\n");
    assert_eq!(outcomes(&(load(0.3, 0.5, 9) + &behind(0)), &[]), [Some(Outcome::Passes); 3]);
    assert_eq!(outcomes(&(load(0.29, 0.0, 10) + &behind(4)), &[]), [Some(Outcome::Fails); 3]);
    assert_eq!(outcomes("-Xmx1g\n", &["replication"]), [None, None, Some(Outcome::NotJudged)]);
}
