//! JVMs that fail for a known cause: the doctor names it or says that it cannot tell.

use fastrand::Rng;
use weir_doctor::diagnosis::Diagnosis;

use crate::bundle;

const MIB: u64 = 1 << 20;

/// Each cause of a failure, with a phrase by which a report's headline names it.
const CAUSES: [(&str, &str); 9] = [
    ("cache", "uncapped JDK cache"),
    ("transfer", "too large for the limit"),
    ("protocol", "usual cause is plaintext"),
    ("fetches", "the settings let this candidate hold"),
    ("heap", "The heap alone"),
    ("heap", "MaxRAMPercentage gives"),
    ("stores", "RocksDB"),
    ("clients", "suggests a leak"),
    ("producers", "producer state"),
];
/// The phrases by which a headline says that the cause cannot be determined.
const UNDECIDED: [&str; 3] = ["does not show", "is unexplained", "Unconfirmed"];

const HEAP: &str = "java.lang.OutOfMemoryError: Java heap space\n";
const TEMPORARY: &str = "\tat sun.nio.ch.Util.getTemporaryDirectBuffer(Util.java:1)\n";
const RECEIVE: &str = "\tat org.apache.kafka.common.network.NetworkReceive.readFrom(NetworkReceive.java:1)\n";
const BROKER: &str = "\tat kafka.network.Processor.poll(SocketServer.scala:1)\n";
const CONSUMER: &str = "\tat org.apache.kafka.clients.consumer.KafkaConsumer.poll(KafkaConsumer.java:1)\n";
const PRODUCER: &str = "\tat org.apache.kafka.clients.producer.internals.Sender.run(Sender.java:1)\n";

fn reserve(requested: u64, held: u64, limit: u64, caller: &str) -> String {
    format!(
        "java.lang.OutOfMemoryError: Cannot reserve {requested} bytes of direct buffer memory (allocated: {held}, limit: \
         {limit})\n{TEMPORARY}{RECEIVE}{caller}"
    )
}

/// Generates a failing JVM. Returns the true cause, the failure's text, and further evidence that a user's report may lack.
fn jvm(random: &mut Rng) -> (&'static str, String, Vec<String>) {
    let heap = random.u64(1..32) * 256;
    let (xmx, killed) = (format!("KAFKA_HEAP_OPTS=-Xmx{heap}m\n"), "Reason: OOMKilled\n".to_owned());
    let container = |mib: u64| format!("Limits:\n  memory: {mib}Mi\n");
    let client = random.choice([CONSUMER, PRODUCER]).unwrap();
    match random.u8(..8) {
        0 => {
            let request = random.u64(2 * MIB..100 * MIB);
            let (limit, threads) = (heap * MIB, heap * MIB / request + random.u64(1..20));
            let settings = format!("listeners=PLAINTEXT://:9092\nnum.network.threads={threads}\n");
            ("cache", reserve(request, limit / request * request, limit, BROKER), vec![xmx, settings])
        }
        1 => {
            let limit = random.u64(8..48) * MIB;
            let caller = random.choice([BROKER, CONSUMER]).unwrap();
            (
                "transfer",
                reserve(random.u64(limit + 1..50 * MIB), random.u64(..MIB), limit, caller),
                vec![xmx],
            )
        }
        2 => {
            let plaintext = "security.protocol=PLAINTEXT\n".to_owned();
            ("protocol", format!("{HEAP}{RECEIVE}{client}"), vec![xmx, plaintext])
        }
        3 => {
            let joined = "10:00:00 INFO [Consumer clientId=a] Successfully joined group\n".to_owned();
            let settings = format!("group.id=a\nfetch.max.bytes={}\n", (heap * MIB / 2).min(2000 * MIB));
            ("fetches", format!("{HEAP}{RECEIVE}{CONSUMER}"), vec![xmx, joined, settings])
        }
        4 => {
            let percent = format!("JAVA_TOOL_OPTIONS=-XX:MaxRAMPercentage={}\n", random.u8(90..=100));
            (
                "heap",
                killed,
                vec![random.choice([xmx, percent]).unwrap(), container(heap * random.u64(50..=100) / 100)],
            )
        }
        5 => {
            let store = "10:00:00 INFO Opening store totals in regular mode\n".to_owned();
            ("stores", killed, vec![xmx, container(heap * random.u64(3..9) + 512), store])
        }
        6 => {
            let created = format!(
                "10:00:00 INFO [Producer clientId=producer-{}] Instantiated\n",
                random.u32(1000..90_000)
            );
            (
                "clients",
                "java.lang.OutOfMemoryError: unable to create native thread\n".into(),
                vec![xmx, created],
            )
        }
        _ => {
            let count = heap * MIB / random.u64(200..400);
            let histogram = format!("1: {count} {} kafka.log.ProducerStateEntry\n", count * 48);
            (
                "producers",
                format!("{HEAP}\tat kafka.log.UnifiedLog.append(UnifiedLog.scala:1)\n"),
                vec![xmx, histogram],
            )
        }
    }
}

#[test]
fn the_cause_is_named_or_left_open_and_never_another() {
    let mut random = weir_testkit::rng();
    for _ in 0..2000 {
        let (cause, failure, mut parts) = jvm(&mut random);
        let all = parts.len();
        parts.retain(|_| random.u8(..4) > 0);
        let is_complete = parts.len() == all;
        parts.push(failure);
        random.shuffle(&mut parts);
        let text = parts.join("\n");
        let diagnosis = Diagnosis::of(&bundle(text.as_bytes()), &[]);
        assert_eq!(diagnosis.headline.cure.as_ref(), diagnosis.fixes.first(), "{text}");
        let why = diagnosis.headline.why.unwrap().en;
        let named: Vec<_> =
            CAUSES.iter().filter(|(_, words)| why.contains(words)).map(|(id, _)| *id).collect();
        assert!(named.iter().all(|id| *id == cause), "{cause}: {why}\n{text}");
        // A consumer's protocol mismatch may stay undecided, because nothing in its own evidence proves that it never
        // connected.
        let may_stay_open = !is_complete || (cause == "protocol" && text.contains(CONSUMER));
        let is_open = UNDECIDED.iter().any(|words| why.contains(words));
        assert!(!named.is_empty() || (may_stay_open && is_open), "{cause}: {why}\n{text}");
    }
}
