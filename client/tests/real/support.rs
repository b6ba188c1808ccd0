//! What the tests against a real broker share: its address, unique names, topics, records and waiting for conditions.

use std::time::Duration;

use weir_client::{Admin, ClientConfig, NewTopic, Producer, ProducerConfig, ProducerRecord};

/// How long a test waits for an expected result. The timeout exists only so that a failing test does not hang.
pub(crate) const WAIT: Duration = Duration::from_secs(60);

/// The broker's address.
pub(crate) fn bootstrap() -> String {
    std::env::var("WEIR_TEST_BOOTSTRAP").expect("WEIR_TEST_BOOTSTRAP must name a broker, as HOST:PORT")
}

/// A topic, group or transactional id that no other test uses.
pub(crate) fn unique(prefix: &str) -> String {
    format!("{prefix}-{:012x}", fastrand::u64(..1 << 48))
}

/// Awaits `future`, and panics after [`WAIT`].
pub(crate) async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT, future).await.unwrap_or_else(|_| panic!("not within {WAIT:?}: {what}"))
}

/// Repeats `condition` until it holds, and panics after [`WAIT`].
pub(crate) async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    within(what, async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

/// An admin client of the broker.
pub(crate) async fn admin() -> Admin {
    Admin::connect(ClientConfig::new(bootstrap())).await.unwrap()
}

/// Creates a uniquely named topic and returns its name.
pub(crate) async fn create_topic(prefix: &str, partitions: i32) -> String {
    create_topic_with(prefix, partitions, &[]).await
}

/// Like [`create_topic`], with topic configs.
pub(crate) async fn create_topic_with(prefix: &str, partitions: i32, configs: &[(&str, &str)]) -> String {
    let name = unique(prefix);
    let topic = NewTopic::new(&name).partitions(partitions).replication_factor(1);
    let topic = configs.iter().fold(topic, |topic, (name, value)| topic.config(*name, *value));
    admin().await.create_topic(topic).await.unwrap();
    name
}

/// Sends `records` and waits until all are acknowledged.
pub(crate) async fn produce(records: impl IntoIterator<Item = ProducerRecord<'_>>) {
    produce_with(ProducerConfig::new(bootstrap()), records).await;
}

/// Like [`produce`], with a configuration. Batches are sent only when they are full, and at the end.
pub(crate) async fn produce_with(
    config: ProducerConfig,
    records: impl IntoIterator<Item = ProducerRecord<'_>>,
) {
    let producer = Producer::connect(config.linger(WAIT)).await.unwrap();
    for record in records {
        drop(producer.send(record).await.unwrap());
    }
    producer.close().await.unwrap();
}
