//! The loop of `weir produce`: one thread reads and sends lines, and the runtime checks their deliveries in order.

use std::io::{BufRead, BufReader};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OnceCell, mpsc};
use tokio::time::{sleep, timeout};
use weir_client::{
    Admin, ClientConfig, ConfigResource, Delivery, ErrorCode, Producer, ProducerConfig, ProducerRecord,
};

use super::source::require_partition;
use super::{FLUSH_AFTER_SIGNAL, Parser, Signals, show_warnings};
use crate::commands::connection::warn;
use crate::commands::retention::Retention;

/// The most sent records whose delivery results wait to be checked. It bounds their memory to about 4 MiB.
const MAX_PENDING_RECORDS: usize = 1 << 16;
const READ_BUFFER_BYTES: usize = 64 << 10;
/// How often a broker that does not know the topic yet is asked for its configs again.
const DESCRIBE_ATTEMPTS: u32 = 50;

/// The options of `weir produce`: what to send, and to which topic.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) topic: String,
    /// The configuration of the admin client that reads the topic's retention.
    pub(crate) admin_config: ClientConfig,
    /// How long the topic may take to appear.
    pub(crate) topic_timeout: Duration,
    pub(crate) partition: Option<i32>,
    pub(crate) parser: Parser,
    /// The key that is given to records whose input line has none.
    pub(crate) key: Option<String>,
    /// The headers that are added to every record.
    pub(crate) headers: Vec<(String, Option<String>)>,
    pub(crate) max_records: u64,
    /// Whether each record is acknowledged before the next is sent.
    pub(crate) is_synchronous: bool,
}

/// The outcome of sending one line of input.
enum Sent {
    Pending(Delivery),
    Delivered,
    Failed(String),
}

/// Sends standard input until its end, a signal or the first failure, and waits for what was sent.
pub(crate) async fn run(config: ProducerConfig, options: Options) -> Result<(), String> {
    let producer = Producer::connect(config).await.map_err(|error| error.to_string())?;
    let partitions = match timeout(options.topic_timeout, producer.partitions_for(&options.topic)).await {
        Ok(Ok(partitions)) => partitions,
        Ok(Err(error)) if error.code() != Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {
            return Err(error.to_string());
        }
        _ => {
            return Err(format!(
                "topic {:?} does not exist, and the broker did not create it in time",
                options.topic
            ));
        }
    };
    require_partition(&options.topic, options.partition, partitions.len())?;
    show_warnings();
    let mut signals = Signals::install()?;
    let (lines, mut receiver) = mpsc::channel(MAX_PENDING_RECORDS);
    let has_unsent_input = Arc::new(AtomicBool::new(false));
    let sent_records = Arc::new(AtomicU64::new(0));
    let reader = Reader {
        producer: producer.clone(),
        options,
        retention: OnceCell::new(),
        lines,
        has_unsent_input: has_unsent_input.clone(),
        sent_records: sent_records.clone(),
    };
    let runtime = Handle::current();
    (std::thread::Builder::new().name("reader".to_owned()).spawn(move || runtime.block_on(reader.run())))
        .map_err(|error| format!("cannot start a thread: {error}"))?;

    let mut outcome = Outcome::default();
    let is_signalled = tokio::select! {
        () = outcome.check(&mut receiver, true) => false,
        () = signals.next() => true,
    };
    receiver.close();
    let closed = tokio::select! {
        (closed, ()) = async { tokio::join!(producer.close(), outcome.check(&mut receiver, false)) } => Some(closed),
        () = signals.next() => None,
        () = sleep(FLUSH_AFTER_SIGNAL), if is_signalled => None,
    };
    let delivered = producer.metrics().delivered_records;
    let failure = match closed {
        Some(closed) => outcome.failure.or(closed.err().map(|error| error.to_string())),
        None => {
            let sent = sent_records.load(Ordering::SeqCst);
            let missing = sent.saturating_sub(delivered);
            let abandoned = (missing > 0).then(|| {
                format!("interrupted while waiting for acknowledgements; records may be lost: {missing} of {sent} not acknowledged")
            });
            [outcome.failure, abandoned]
                .into_iter()
                .flatten()
                .reduce(|first, second| format!("{first}; {second}"))
        }
    };
    let interrupted = (is_signalled && has_unsent_input.load(Ordering::SeqCst))
        .then(|| "interrupted before the end of the input".to_owned());
    let Some(reason) = failure.or(interrupted) else {
        return Ok(());
    };
    Err(match delivered {
        1 => format!("{reason}; 1 record was delivered"),
        count => format!("{reason}; {count} records were delivered"),
    })
}

#[derive(Default)]
struct Outcome {
    /// The line that is being checked. It is kept here so that [`Self::check`] can be cancelled.
    current: Option<(u64, Sent)>,
    failure: Option<String>,
}

impl Outcome {
    async fn check(&mut self, lines: &mut mpsc::Receiver<(u64, Sent)>, stops_at_failure: bool) {
        while !(stops_at_failure && self.failure.is_some()) {
            if self.current.is_none() {
                self.current = lines.recv().await;
            }
            let Some((number, sent)) = &mut self.current else { return };
            let failure = match sent {
                Sent::Pending(delivery) => delivery.await.err().map(|error| error.to_string()),
                Sent::Delivered => None,
                Sent::Failed(reason) => Some(std::mem::take(reason)),
            };
            if let Some(reason) = failure {
                self.failure.get_or_insert_with(|| format!("line {number}: {reason}"));
            }
            self.current = None;
        }
    }
}

struct Reader {
    producer: Producer,
    options: Options,
    /// It is read when the first record has a timestamp of its own.
    retention: OnceCell<Retention>,
    lines: mpsc::Sender<(u64, Sent)>,
    /// Whether some input has been read but not sent. It is false while the reader thread waits at the start of a line.
    has_unsent_input: Arc<AtomicBool>,
    /// The number of records that the producer has accepted.
    sent_records: Arc<AtomicU64>,
}

impl Reader {
    /// Reads and sends all input. It blocks the reader's thread, which is not the runtime's thread.
    async fn run(self) {
        self.read().await;
        // Flush, so that the last batches do not wait for `linger.ms`. Each record's delivery result reports any failure.
        let _ = self.producer.flush().await;
    }

    async fn read(&self) {
        let options = &self.options;
        let buffer_memory_bytes = self.producer.metrics().limit_bytes;
        let mut input = BufReader::with_capacity(READ_BUFFER_BYTES, std::io::stdin().lock());
        let (mut line, mut number, mut records) = (Vec::new(), 0, 0);
        while records < options.max_records {
            if input.buffer().is_empty() {
                self.has_unsent_input.store(false, Ordering::SeqCst);
                // Stop at the end of the input. A read error is ignored here, because the next read reports it.
                if input.fill_buf().is_ok_and(<[u8]>::is_empty) {
                    return;
                }
                self.has_unsent_input.store(true, Ordering::SeqCst);
            }
            number += 1;
            let sent = match options.parser.read_line(&mut input, &mut line, buffer_memory_bytes) {
                Ok(true) if number == 1 => self.send_first(&line).await,
                Ok(true) => self.send(&line).await,
                Ok(false) => break,
                Err(reason) => Err(reason),
            };
            let Some(sent) = sent.unwrap_or_else(|reason| Some(Sent::Failed(reason))) else { continue };
            let has_failed = matches!(sent, Sent::Failed(_));
            if self.lines.send((number, sent)).await.is_err() || has_failed {
                return;
            }
            records += 1;
        }
        self.has_unsent_input.store(false, Ordering::SeqCst);
    }

    async fn send_first(&self, line: &[u8]) -> Result<Option<Sent>, String> {
        let parser = &self.options.parser;
        if parser.has_cr_endings(line) {
            warn(r"line 1 has a carriage return, which does not end a line; if it should, use -D '\r'");
        }
        self.send(parser.without_bom(line)?).await
    }

    async fn read_retention(&self) -> Result<Retention, String> {
        let Options { topic, admin_config, .. } = &self.options;
        let admin = Admin::connect(admin_config.clone()).await.map_err(|error| error.to_string())?;
        let mut attempts = 1..=DESCRIBE_ATTEMPTS;
        loop {
            match admin.describe_config(&ConfigResource::topic(topic)).await {
                Ok(configs) => return Ok(Retention::of(&configs)),
                Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
                    warn(&format!(
                        "without DescribeConfigs, it is unknown whether topic {topic:?} keeps records with these timestamps"
                    ));
                    return Ok(Retention::default());
                }
                // The topic may have been created a moment ago, at another broker.
                Err(error)
                    if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
                        && attempts.next().is_some() =>
                {
                    sleep(Duration::from_millis(100)).await;
                }
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    /// Parses one input line and sends its record. Returns `None` if the line has no record.
    async fn send(&self, line: &[u8]) -> Result<Option<Sent>, String> {
        let options = &self.options;
        let Some(parsed) = options.parser.parse(line)? else { return Ok(None) };
        let own = parsed.headers.iter().map(|(key, value)| (&**key, value.as_deref()));
        let common =
            options.headers.iter().map(|(key, value)| (key.as_bytes(), value.as_deref().map(str::as_bytes)));
        let headers: Vec<_> = own.chain(common).collect();
        let mut record = ProducerRecord::new(&options.topic)
            .nullable_key(parsed.key.as_deref().or(options.key.as_deref().map(str::as_bytes)))
            .nullable_value(parsed.value.as_deref())
            .headers(&headers);
        if let Some(partition) = options.partition {
            record = record.partition(partition);
        }
        if let Some(timestamp_ms) = parsed.timestamp_ms {
            self.retention
                .get_or_try_init(|| Box::pin(self.read_retention()))
                .await?
                .check(&options.topic, timestamp_ms)?;
            record = record.timestamp_ms(timestamp_ms);
        }
        let delivery = self.producer.send(record).await.map_err(|error| error.to_string())?;
        self.sent_records.fetch_add(1, Ordering::SeqCst);
        if !options.is_synchronous {
            return Ok(Some(Sent::Pending(delivery)));
        }
        let (delivered, _) = tokio::join!(delivery, self.producer.flush());
        delivered.map(|_| Some(Sent::Delivered)).map_err(|error| error.to_string())
    }
}
