//! Tests of the warnings that a client logs to explain why it is making no progress.

use std::io;
use std::sync::Once;
use std::time::Duration;

use parking_lot::Mutex;
use weir_client::{Consumer, ConsumerConfig, TopicPartition};
use weir_protocol::messages::{ApiKey, MetadataResponse};

use crate::broker::wait_until;
use crate::groups::{cluster, config};
use crate::member::Member;

/// The warnings that all tests in this process have logged.
static WARNINGS: Mutex<String> = Mutex::new(String::new());

struct Recorder;

impl io::Write for Recorder {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        WARNINGS.lock().push_str(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Records the warnings from now on.
pub(crate) fn record() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        tracing_subscriber::fmt()
            .with_max_level(tracing::Level::WARN)
            .with_ansi(false)
            .with_writer(|| Recorder)
            .init();
    });
}

/// Waits for a warning that has all of `parts`.
pub(crate) async fn logged(parts: &[&str]) {
    let has_parts = |line: &str| parts.iter().all(|part| line.contains(part));
    wait_until(&format!("a warning has {parts:?}"), || WARNINGS.lock().lines().any(has_parts)).await;
}

#[tokio::test]
async fn a_wrong_advertised_address_is_named() {
    record();
    let (cluster, elsewhere) = (cluster(), crate::broker::Cluster::start(1));
    elsewhere.set_down(0, true);
    let port = elsewhere.state(|state| state.brokers[0].address.port());
    cluster.intercept(ApiKey::Metadata, move |request| {
        request.edit(move |response: &mut MetadataResponse| response.brokers[0].port = port.into())
    });
    let mut consumer = Consumer::connect(ConsumerConfig::new(cluster.bootstrap())).await.unwrap();
    consumer.assign([TopicPartition::new("t", 0)]).unwrap();
    logged(&[&elsewhere.bootstrap(), "advertised.listeners"]).await;
}

#[tokio::test]
async fn a_blocked_runtime_is_named_as_the_reason_for_a_lost_session() {
    record();
    let cluster = cluster();
    let config = config(&cluster, &["group.id=blocked", "session.timeout.ms=45000"]);
    let mut member = Member::subscribe(config, &["t"]).await;
    member
        .until("it sends heartbeats", |member| member.owned() == 2 && cluster.count(ApiKey::Heartbeat) > 0)
        .await;
    // Advance the clock while no task runs, which simulates a blocked runtime.
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(30)).await;
    tokio::time::resume();
    logged(&["\"blocked\"", "the Tokio runtime was blocked", "spawn_blocking"]).await;
}
