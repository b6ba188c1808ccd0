//! Any code can be the last to allocate in memory that something else has filled, so a stack alone never states a cause.

use weir_doctor::diagnosis::Diagnosis;

use super::bundle;

const STACKS: [&str; 17] = [
    "",
    "org.shop.Cart.add",
    "io.netty.buffer.PoolArena.newChunk",
    "io.confluent.connect.s3.storage.S3OutputStream.<init>",
    "io.aiven.kafka.tieredstorage.storage.s3.S3UploadOutputStream.<init>",
    "io.aiven.kafka.tieredstorage.fetch.cache.ChunkCache.getChunk",
    "io.debezium.connector.base.ChangeEventQueue.poll",
    "oracle.jdbc.driver.T4CPreparedStatement.fetch",
    "org.apache.kafka.streams.state.internals.NamedCache.put",
    "org.apache.kafka.clients.producer.internals.BufferPool.allocate",
    "org.shop.Sink.put org.apache.kafka.connect.runtime.WorkerSinkTask.poll",
    "sun.nio.ch.IOUtil.read kafka.network.Processor.poll",
    "sun.nio.ch.IOUtil.write org.apache.flink.connector.kafka.sink.KafkaWriter.write",
    "org.apache.kafka.common.network.NetworkReceive.readFrom kafka.network.Processor.poll",
    "org.apache.kafka.common.network.NetworkReceive.readFrom org.apache.kafka.clients.producer.internals.Sender.run",
    "org.apache.kafka.common.network.NetworkReceive.readFrom org.apache.kafka.clients.consumer.KafkaConsumer.poll",
    "kafka.server.ReplicaFetcherThread.doWork",
];

fn why(context: &str, message: &str, stack: &str) -> (String, Diagnosis) {
    let frames: String = stack.split_whitespace().map(|frame| format!("\tat {frame}(A.java:1)\n")).collect();
    let text = format!("{context}\njava.lang.OutOfMemoryError: {message}\n{frames}");
    let diagnosis = Diagnosis::of(&bundle(text.as_bytes()), &[]);
    (diagnosis.headline.why.clone().unwrap().en, diagnosis)
}

#[test]
fn a_stack_without_figures_names_only_candidates_and_what_to_collect() {
    for stack in STACKS {
        for message in ["Java heap space", "Direct buffer memory", "unable to create native thread"] {
            for context in ["", "-Xmx8g", "-Xmx8g -XX:+DisableExplicitGC"] {
                let (why, diagnosis) = why(context, message, stack);
                let is_open = ["Unconfirmed", "does not show", "No stack trace shows"]
                    .iter()
                    .any(|words| why.contains(words));
                assert!(is_open, "{context}, {message}, {stack}: {why}");
                assert_ne!(
                    diagnosis.summary_json(Default::default())["collect"],
                    serde_json::json!([]),
                    "{stack}"
                );
            }
        }
    }
}

#[test]
fn a_histogram_outranks_every_stack() {
    for stack in STACKS {
        for (class, cause) in [
            ("kafka.log.ProducerStateEntry", "producer state"),
            ("com.example.Session", "com.example.Session"),
        ] {
            let (why, _) = why(&format!("-Xmx4g\n1: 20000000 960000000 {class}"), "Java heap space", stack);
            assert!(why.contains(cause) && !why.contains("Unconfirmed"), "{stack}: {why}");
        }
    }
}
