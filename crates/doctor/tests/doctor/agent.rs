//! Tests when the doctor recommends the agent, and what it makes of a window that is on.

use weir_doctor::diagnosis::verify;
use weir_doctor::evidence::STATUS_HEADER;
use weir_doctor::verify::{Options, Outcome};

use super::{bundle, report};

const FAILURE: &str = "[2026-08-01 10:00:00,100] ERROR Processor got uncaught exception. (kafka.network.Processor)\n\
    java.lang.OutOfMemoryError: Cannot reserve 77908729 bytes of direct buffer memory (allocated: 1050000000, limit: 1073741824)\n\
    \tat java.base/sun.nio.ch.Util.getTemporaryDirectBuffer(Util.java:243)\n\
    \tat kafka.network.Processor.poll(SocketServer.scala:1107)\n";
const FIX_1: &str = "fix 1 run java -jar weir-agent.jar attach PID";

fn with_property(property: &str) -> String {
    report(&format!(
        "{FAILURE}\nlisteners=PLAINTEXT://:9092\nnum.network.threads=40\n\n7:\njava.version=17.0.15\n{property}\n"
    ))
}

#[test]
fn the_agent_precedes_the_flag_unless_its_window_is_on() {
    for value in ["0", "1m", "65535", "67108865", "18446744073709551615"] {
        let text = with_property(&format!("weir.agent.window.bytes={value}"));
        for part in [
            FIX_1,
            "fix 2 start the JVM with -Djdk.nio",
            "discards the JVM's compiled code",
            "one broker at a time",
            "times the CPU time",
            "does not bound the heap",
            "memory=auto",
            "plan-over-limit",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
    let text = with_property("weir.agent.window.bytes=262144");
    assert!(text.contains("is now on"), "{text}");
    for part in ["attach PID", "-Djdk.nio", "plan-over-limit"] {
        assert!(!text.contains(part), "{part}: {text}");
    }
}

#[test]
fn the_agent_also_bounds_the_transfers_that_the_flag_does_not() {
    let text = with_property("jdk.nio.maxCachedBufferSize=1048576");
    assert!(
        text.contains(&FIX_1.replace("fix 1", "fix 2")) && text.contains("fix 1 take a heap dump"),
        "{text}"
    );
}

#[test]
fn the_option_memory_is_not_advised_if_the_flags_have_it() {
    for (argument, is_advised) in [
        ("-javaagent:/opt/weir-agent.jar=window=64KiB,memory=auto", false),
        ("-javaagent:weir-consumer.jar=memory=900MiB", false),
        ("-javaagent:weir-agent.jar=memory=off", true),
        ("-javaagent:other.jar=memory=auto", true),
    ] {
        for start in ["java", "VM Arguments:\njvm_args:"] {
            let text = report(&format!(
                "java.lang.OutOfMemoryError: Java heap space\n\
                 \tat org.apache.kafka.clients.consumer.KafkaConsumer.poll(KafkaConsumer.java:1)\n\n\
                 group.id=a\nfetch.max.bytes=209715200\n\n{start} -Xmx1g {argument}\n"
            ));
            assert_eq!(
                text.contains("start the JVM with -javaagent:weir-agent.jar=memory=auto"),
                is_advised,
                "{text}"
            );
        }
    }
}

#[test]
fn kept_records_need_the_option_hold() {
    for (options, is_advised) in
        [("", true), ("=memory=auto", true), ("=memory=auto,hold=off", true), ("=memory=1GiB,hold=1h", false)]
    {
        let text = report(&format!(
            "java.lang.OutOfMemoryError: Java heap space\n\njava -Xmx1g -javaagent:weir-agent.jar{options}\n\n\
             num #instances #bytes class name\n1: 900000 900000000 [B\n\
             2: 900000 57600000 org.apache.kafka.clients.consumer.ConsumerRecord\nTotal 1800000 957600000\n"
        ));
        assert_eq!(text.contains("weir-agent.jar=memory=auto,hold=5m"), is_advised, "{text}");
    }
}

#[test]
fn a_client_id_in_a_captured_status_is_not_evidence() {
    let text = report(&format!("{STATUS_HEADER}  request client=java.lang.OutOfMemoryError:Metaspace\n"));
    assert!(!text.contains("critical") && !text.contains("not recognized"), "{text}");
}

#[test]
fn the_window_of_fix_1_passes_the_verification() {
    let settings = |threads: u64| {
        format!("process.roles=broker\nlisteners=PLAINTEXT://:9092\nnum.network.threads={threads}\n")
    };
    let check = |threads, window_bytes: u64| {
        let text = format!(
            "{}\n7:\n-XX:MaxDirectMemorySize=1073741824 -XX:+UseG1GC\n7:\njava.version=17.0.15\nweir.agent.window.bytes={window_bytes}\n",
            settings(threads)
        );
        let checks = verify(&bundle(text.as_bytes()), &[], &Options::default()).checks;
        checks.into_iter().find(|check| check.id == "kept-fits-limit").unwrap()
    };
    for (threads, option, window_bytes) in [(400, ";", 1 << 20), (1_500, " window=256KiB;", 256 << 10)] {
        let text = report(&format!("{FAILURE}\n{}", settings(threads)));
        assert!(text.contains(&format!("{FIX_1}{option}")), "{text}");
        assert_eq!(check(threads, window_bytes).outcome, Outcome::Passes);
    }
    let failed = check(1_500, 1 << 20);
    assert!(failed.outcome == Outcome::Fails && failed.says.en.contains(" %), and"), "{failed:?}");
    assert!(failed.says.en.contains("Next: attach the agent again with a smaller window"), "{failed:?}");
}

#[test]
fn a_threads_transfer_is_at_least_the_allocation_that_failed_in_it() {
    let settings = "process.roles=broker\nlisteners=SSL://:9093\nnum.io.threads=20\nnum.replica.fetchers=16\n\
                    remote.log.storage.system.enable=true\nremote.log.reader.threads=30\nfetch.max.bytes=1048576\n";
    for (frame, term) in [
        ("server.KafkaRequestHandler.run", "20 request handlers × 74.30 MiB"),
        ("log.remote.RemoteLogReader.call", "30 remote-log readers × 74.30 MiB"),
        ("server.ReplicaFetcherThread.doWork", "16 replica fetchers × 74.30 MiB"),
    ] {
        let failure = FAILURE.split_once('\n').unwrap().1.replace("network.Processor.poll", frame);
        let text = report(&format!("{failure}\n{settings}"));
        assert!(text.contains(&format!("(1) {term}")), "{text}");
    }
}

#[test]
fn windows_stay_cached_but_need_no_margin() {
    let text = "process.roles=broker\nlisteners=PLAINTEXT://:9092\nnum.network.threads=400\n\n\
                7:\n-XX:MaxDirectMemorySize=1073741824 -XX:+UseG1GC\n7:\njava.version=17.0.15\nweir.agent.window.bytes=1048576\n";
    let checks = verify(&bundle(text.as_bytes()), &[], &Options::default()).checks;
    let check = checks.into_iter().find(|check| check.id == "kept-fits-limit").unwrap();
    let (_, kept_bytes) = check.numbers.iter().find(|(name, _)| *name == "kept_bytes").unwrap();
    assert!(check.outcome == Outcome::Passes && *kept_bytes >= 800 << 20, "{check:?}");
}
