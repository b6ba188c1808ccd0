//! The loop of `weir consume`: poll, hand the records to the printer, and stay in the group while it is blocked.

use std::os::fd::AsFd;
use std::time::Duration;

use regex::Regex;
use tokio::io::Interest;
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use weir_client::{
    Admin, ClientConfig, Consumer, ConsumerConfig, Error, MemberState, OffsetSpec, TopicPartition,
};

use super::group::Member;
use super::printer::Printer;
use super::source::{Ends, Source};
use super::{Format, GroupOptions, Signals, Start, Topics, Until, show_warnings};
use crate::commands::connection::warn;

/// The longest wait for records or for the printer before the other conditions are checked.
const TICK: Duration = Duration::from_millis(100);
/// How long `weir consume` without a group waits, after a signal, for its last write to standard output. In a group, the
/// revocation of its partitions does that waiting.
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long committing and leaving the group may take after a signal.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);
/// How long `weir consume` waits to learn whether the partition leaders are reachable. It exceeds the default connection
/// timeout.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the exit waits for the pipe's reader before a warning says so.
const READER_WARNING_DELAY: Duration = Duration::from_secs(10);

const EMPTY_RANGE: &str = "the range has none";

/// The options of `weir consume`: which records to read, and when to stop.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) config: ConsumerConfig,
    /// The configuration of the admin client that lists the topics that match a pattern, and finds open transactions.
    pub(crate) admin_config: ClientConfig,
    pub(crate) topics: Topics,
    pub(crate) start: Start,
    pub(crate) until: Until,
    pub(crate) group: Option<GroupOptions>,
    /// Without a group, how often to look for new partitions.
    pub(crate) discovery_interval: Duration,
    pub(crate) format: Format,
    pub(crate) max_records: u64,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) exit_at_end: bool,
    /// Whether `isolation.level` is `read_committed`.
    pub(crate) reads_committed: bool,
    pub(crate) skip_errors: bool,
}

/// Prints records until a limit, a signal, a closed pipe or an error. It needs a single-threaded runtime: no other task may
/// see the consumer's positions between a poll and the printer's receiving its records.
pub(crate) async fn run(options: Options) -> Result<(), String> {
    let mut consumer = Consumer::connect(options.config.clone()).await.map_err(|error| error.to_string())?;
    let commits = options.group.is_some_and(|group| group.commits);
    let printer = Printer::start(options.format.clone(), options.max_records, commits)
        .map_err(|error| format!("cannot write to standard output: {error}"))?;
    let member = options.group.map(|group| Member::new(group, printer.clone()));
    show_warnings();
    let discovered = begin(&mut consumer, &options, member.as_ref()).await?;
    let mut signals = Signals::install()?;
    let committer = member.clone().map(|member| tokio::spawn(member.commit_periodically(consumer.handle())));
    let mut outcome = Ok(());
    let print_all = async {
        outcome = print(&mut consumer, &options, &printer, member.as_ref(), discovered).await;
        if commits {
            wait_for_reader(&mut consumer, &printer).await;
        }
    };
    let is_signalled = tokio::select! {
        () = print_all => false,
        () = output_closed() => false,
        () = signals.next() => true,
    };
    printer.stop();
    committer.inspect(tokio::task::JoinHandle::abort);
    let close = async {
        if member.is_none() {
            printer.wait_idle(LAST_WRITE_TIMEOUT).await;
        }
        // Closing the consumer revokes its partitions, which commits their offsets.
        consumer.close().await.map_err(|error| error.to_string())
    };
    let closed = tokio::select! {
        closed = close => closed,
        () = signals.next() => member.as_ref().map_or(Ok(()), |_| Err("interrupted before the offsets were committed".to_owned())),
        () = sleep(SHUTDOWN_TIMEOUT), if is_signalled => {
            Err(format!("could not commit and leave the group within {} s", SHUTDOWN_TIMEOUT.as_secs()))
        }
    };
    let failure = printer.failure().or_else(|| member?.take_failure());
    outcome.and(failure.map_or(closed, Err))
}

/// Subscribes to the topics, or assigns their partitions. Without a group, the returned channel periodically delivers the
/// current list of partitions.
async fn begin(
    consumer: &mut Consumer,
    options: &Options,
    member: Option<&Member>,
) -> Result<mpsc::Receiver<Vec<TopicPartition>>, String> {
    let source = match &options.topics {
        Topics::Named(names, partition) => Source::Named(names.clone(), *partition),
        Topics::Matching(pattern) => Source::Matching(
            Regex::new(&format!("^(?:{pattern})$")).map_err(|error| error.to_string())?,
            Admin::connect(options.admin_config.clone()).await.map_err(|error| error.to_string())?,
        ),
    };
    let partitions = source.partitions(consumer).await?;
    if partitions.is_empty() && !options.exit_at_end {
        warn("no topic matches yet");
    }
    let (sender, receiver) = mpsc::channel(1);
    if let Some(member) = member {
        consumer.set_rebalance_listener(member.clone());
        let subscribed = match &options.topics {
            Topics::Named(names, _) => consumer.subscribe(names),
            Topics::Matching(pattern) => consumer.subscribe_pattern(pattern),
        };
        return subscribed.map(|()| receiver).map_err(|error| error.to_string());
    }
    consumer.assign(partitions).map_err(|error| error.to_string())?;
    options.start.seek(consumer).await?;
    let (consumer, interval) = (consumer.handle(), options.discovery_interval.max(TICK));
    tokio::spawn(async move {
        while !sender.is_closed() {
            sleep(interval).await;
            // The consumer itself warns of a deleted topic or a lost broker.
            if let Ok(partitions) = source.partitions(&consumer).await {
                let _ = sender.send(partitions).await;
            }
        }
    });
    Ok(receiver)
}

async fn print(
    consumer: &mut Consumer,
    options: &Options,
    printer: &Printer,
    member: Option<&Member>,
    mut discovered: mpsc::Receiver<Vec<TopicPartition>>,
) -> Result<(), String> {
    let (mut ends, mut next_end_check) = (Ends::default(), Instant::now());
    let (mut active_at, mut until) = (Instant::now(), options.until.clone());
    let (mut is_paused, mut has_records, mut failure) = (false, false, None);
    loop {
        let is_idle = printer.wait_idle(TICK).await;
        if printer.is_finished() {
            return Ok(());
        }
        if is_idle {
            failure.take().map_or(Ok(()), Err)?;
            if std::mem::take(&mut is_paused) {
                consumer.resume(&consumer.paused()).map_err(|error| error.to_string())?;
            }
            if let Ok(partitions) = discovered.try_recv() {
                until.assign(consumer, partitions).map_err(|error| error.to_string())?;
            }
            if until.has_ended_any() && consumer.assignment().is_empty() {
                if !has_records {
                    warn(&format!("no record was printed: {EMPTY_RANGE}"));
                }
                return Ok(());
            }
            if options.exit_at_end && next_end_check <= Instant::now() {
                if ends.are_reached(consumer).await? && member.is_none_or(Member::is_assigned) {
                    let held = held_back(consumer, &ends, options).await;
                    if !has_records {
                        let reason = why_no_record(consumer, &ends, options, !held.is_empty()).await?;
                        warn(&format!("no record was printed: {reason}"));
                    } else if !held.is_empty() {
                        let names = Vec::from_iter(held.iter().map(ToString::to_string)).join(",");
                        warn(&format!(
                            "{names} has an open transaction, so the records from its first offset on were not printed"
                        ));
                    }
                    return Ok(());
                }
                next_end_check = Instant::now() + TICK / 2;
            }
        } else if member.is_some() {
            // Only polling lets a rebalance proceed, and keeps the member within max.poll.interval.ms.
            consumer.pause(&consumer.assignment()).map_err(|error| error.to_string())?;
            is_paused = true;
        } else {
            active_at = Instant::now();
            continue;
        }
        let mut polled = consumer.poll(if is_idle { TICK } else { Duration::from_millis(1) }).await;
        if let Ok(records) = &mut polled {
            until.cut(consumer, records).map_err(|error| error.to_string())?;
        }
        match polled {
            Ok(records) if is_idle && records.is_empty() => {
                if options.idle_timeout.is_some_and(|timeout| active_at.elapsed() >= timeout) {
                    confirm_idle(consumer)
                        .await
                        .map_err(|reason| format!("no record within --timeout-ms: {reason}"))?;
                    if options.exit_at_end && !has_records {
                        warn("no record was printed: none has arrived within --timeout-ms");
                    }
                    return Ok(());
                }
            }
            Ok(records) => {
                has_records |= !records.is_empty();
                printer.push(records);
                active_at = Instant::now();
            }
            Err(error) => failure = failure.or(handle(consumer, &error, options.skip_errors).err()),
        }
        if let Some(failure) = member.and_then(Member::take_failure) {
            warn(&failure);
        }
    }
}

/// Stays in the group until the reader has taken what was printed, so that the last commit covers it.
async fn wait_for_reader(consumer: &mut Consumer, printer: &Printer) {
    printer.stop();
    let mut warn_at = Some(Instant::now() + READER_WARNING_DELAY);
    while !printer.wait_read(&consumer.assignment(), TICK).await {
        if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
            warn(
                "waiting until the last records are read from the pipe, because only then are they committed",
            );
        }
        // The stopped printer keeps any record of this poll from being committed. Errors no longer matter.
        let _ = consumer.pause(&consumer.assignment());
        printer.push(consumer.poll(Duration::from_millis(1)).await.unwrap_or_default());
    }
}

/// The partitions in which the consumer has stopped before an open transaction.
async fn held_back(consumer: &Consumer, ends: &Ends, options: &Options) -> Vec<TopicPartition> {
    if !options.reads_committed || consumer.assignment().is_empty() {
        return Vec::new();
    }
    // All records have been printed, so a failure of this check is not the command's.
    let held = tokio::time::timeout(PROBE_TIMEOUT, ends.held_back(consumer, &options.admin_config)).await;
    held.ok().and_then(Result::ok).unwrap_or_default()
}

/// Explains why the consumer has reached `ends` without a record.
async fn why_no_record(
    consumer: &Consumer,
    ends: &Ends,
    options: &Options,
    is_held: bool,
) -> Result<String, String> {
    let (is_member, has_partitions) = (options.group.is_some(), !consumer.assignment().is_empty());
    let reason = match options.start {
        _ if !has_partitions && is_member => {
            return Ok("the group has assigned no partition to this member".to_owned());
        }
        _ if !has_partitions => return Ok("no topic matches".to_owned()),
        // With read_committed, the end is the last stable offset.
        _ if ends.are_empty(consumer).await? => {
            if is_held {
                "the partitions have no visible record"
            } else {
                "the partitions are empty"
            }
        }
        _ if options.until.is_set() => EMPTY_RANGE,
        _ if is_member => {
            "the group is at the end of each partition; a new group starts there without --from-beginning, and `weir group \
             reset-offsets` moves an existing one"
        }
        Start::Beginning => {
            "the partitions have only transaction markers, and records that are compacted or skipped"
        }
        _ => "none follows the start position; --from-beginning reads the whole topic",
    };
    let hidden = "; read_committed hides aborted records, and all records from the first open transaction on";
    let may_hide = is_held
        || options.reads_committed && options.start == Start::Beginning && !ends.are_empty(consumer).await?;
    Ok([reason, if may_hide { hidden } else { "" }].concat())
}

/// Fails if no records arrive because a broker is unreachable, and not because the topics are idle.
async fn confirm_idle(consumer: &Consumer) -> Result<(), String> {
    // Keep checking for a while, because requests to a host that is down may not have failed yet: first the one to the
    // coordinator, then one to a partition leader.
    let began = Instant::now();
    loop {
        let status = consumer.status();
        if let Some(error) = status.error {
            return Err(error.to_string());
        }
        if status.membership != MemberState::Joining || began.elapsed() >= PROBE_TIMEOUT {
            break;
        }
        sleep(TICK).await;
    }
    let ends: Vec<_> =
        consumer.assignment().into_iter().map(|partition| (partition, OffsetSpec::Latest)).collect();
    if ends.is_empty() {
        return Ok(());
    }
    match tokio::time::timeout(PROBE_TIMEOUT, consumer.list_offsets(&ends)).await {
        Ok(listed) => listed.map(drop).map_err(|error| error.to_string()),
        Err(_) => Err(consumer
            .status()
            .error
            .map_or_else(|| "a partition's leader does not respond".to_owned(), |error| error.to_string())),
    }
}

/// Handles an error of the consumer. Returns an error only if `weir consume` must stop because of it.
fn handle(consumer: &Consumer, error: &Error, skip_errors: bool) -> Result<(), String> {
    match error {
        Error::RecordTooLarge { partition, last_offset, .. }
        | Error::UnreadableBatch { partition, last_offset, .. }
            if skip_errors =>
        {
            consumer.seek(partition, last_offset.saturating_add(1)).map_err(|error| error.to_string())?;
            warn(&format!("skipping: {error}"));
        }
        Error::BudgetHeld { .. } => {}
        _ if error.is_retriable() => warn(&format!("{error}; retrying")),
        _ => return Err(error.to_string()),
    }
    Ok(())
}

/// Completes when the reader closes the pipe. Without this, `weir consume | head -1` would wait for the next record.
async fn output_closed() {
    // Do not watch standard output if it is a regular file, which has no reader. Tokio's checked constructor is avoided
    // because it would make the pipe non-blocking.
    match std::io::stdout().as_fd().try_clone_to_owned().and_then(pipe::Sender::from_owned_fd_unchecked) {
        Ok(output) if output.ready(Interest::ERROR).await.is_ok() => {}
        _ => std::future::pending().await,
    }
}
