//! Tests when the doctor recommends the agent, and what it makes of a window that is on.

use weir_doctor::agent::STATUS_HEADER;

use super::report;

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
            "heap=SIZE",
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
fn a_client_id_in_a_captured_status_is_not_evidence() {
    let text = report(&format!("{STATUS_HEADER}  request client=java.lang.OutOfMemoryError:Metaspace\n"));
    assert!(!text.contains("critical") && !text.contains("not recognized"), "{text}");
}
