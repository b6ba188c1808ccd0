//! Findings do not depend on how the evidence is ordered, packed, quoted or introduced.

use weir_doctor::diagnosis::Diagnosis;

use crate::archives::{tar_gz, zip};
use crate::bundle;

const SECTIONS: [&str; 12] = [
    "[2026-05-01 10:00:00,000] ERROR Processor got uncaught exception. (kafka.network.Processor)\n\
     java.lang.OutOfMemoryError: Cannot reserve 9000000 bytes of direct buffer memory (allocated: 1070000000, limit: 1073741824)\n\
     \tat java.base/sun.nio.ch.Util.getTemporaryDirectBuffer(Util.java:243)\n",
    "java.lang.OutOfMemoryError:\nJava heap space\n",
    "91:\n-XX:+DisableExplicitGC -XX:MaxHeapSize=1073741824\n",
    "export KAFKA_OPTS=\"-Djdk.nio.maxCachedBufferSize=1m\"\n",
    "# network\nlisteners=PLAINTEXT://:9092\nnum.network.threads=24\n",
    "remote.log.reader.threads=60\n",
    "# TYPE jvm_buffer_pool_used_bytes gauge\njvm_buffer_pool_used_bytes{pool=\"direct\"} 1.07E9\n",
    " num  #instances  #bytes  class name\n 1:  9000000  16  org.apache.kafka.storage.internals.log.ProducerStateEntry\nTotal 9000000 16\n",
    "Full thread dump OpenJDK (17.0.9+9):\n\n\"a\" #1 prio=5\n\tat java.nio.Bits.reserveMemory(Bits.java:1)\n\nJNI global refs: 1\n",
    "vm.max_map_count = 65530\n64000 /proc/91/maps\n",
    "[9.1] Memory cgroup out of memory: Killed process 91 (java) anon-rss:800kB\n",
    "{\"request\": {\"mbean\": \"kafka.server:type=socket-server-metrics\"},\n\"value\": {\"MemoryPoolAvgDepletedPercent\": 0.5}}\n",
];
const PROSE: [&str; 7] = [
    "",
    "",
    "Here is what we saw:\n",
    "Any suggestions?\n\n",
    "## Details\n",
    "昨晚又出现了，输出如下：\n",
    "ops@broker1:~$ cat notes\n",
];
const PREFIXES: [&str; 10] = [
    "",
    "    ",
    "\t",
    "> ",
    "> > ",
    "\u{a0}\u{a0}",
    "kafka-1  | ",
    "^[[32mkafka-1  |^[[0m ",
    "logs/all.txt:17:",
    "May  1 10:00:00 host kafka[91]: ",
];

/// Diagnoses `bytes`, and returns the findings as text without their citations of the evidence.
fn findings(bytes: &[u8]) -> Vec<String> {
    let findings = Diagnosis::of(&bundle(bytes), &[]).findings;
    let fixes = |found: &weir_doctor::findings::Finding| {
        found.remedies.iter().map(|fix| (fix.action.en.clone(), fix.frees_bytes)).collect::<Vec<_>>()
    };
    findings
        .iter()
        .map(|found| format!("{:?} {} {} {:?}", found.severity, found.title, found.cause, fixes(found)))
        .collect()
}

#[test]
fn every_section_contributes_to_the_findings() {
    let all = findings(&tar_gz(&SECTIONS));
    for section in SECTIONS {
        let others: Vec<_> = SECTIONS.into_iter().filter(|other| *other != section).collect();
        assert_ne!(findings(&tar_gz(&others)), all, "{section}");
    }
}

#[test]
fn one_mixed_text_gives_the_findings_of_separate_files() {
    let mut random = weir_testkit::rng();
    for _ in 0..500 {
        let mut sections: Vec<_> = SECTIONS.into_iter().filter(|_| random.u8(..4) > 0).collect();
        let expected = findings(&tar_gz(&sections));
        random.shuffle(&mut sections);
        let mut text = String::new();
        for section in sections {
            let (prefix, fence) =
                (random.choice(PREFIXES).unwrap(), random.choice(["", "", "```\n", "{code}\n"]).unwrap());
            text.extend([random.choice(PROSE).unwrap(), fence]);
            text.extend(section.lines().flat_map(|line| [prefix, line, "\n"]));
            text.push_str(fence);
        }
        let bytes = match random.u8(..6) {
            0 => zip("", &[&text]),
            1 => tar_gz(&[&text]),
            2 => text.replace('\n', "\r\n").into(),
            3 => format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
            4 => ("\0".repeat(5000) + &text).into(),
            _ => text.clone().into(),
        };
        assert_eq!(findings(&bytes), expected, "{text}");
    }
}
