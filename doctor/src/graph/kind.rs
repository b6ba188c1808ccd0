//! Finds the row of the catalog that describes a holder.

use super::Holder;
use super::sources::SourceKind;
use crate::catalog::{Area, CAUSES, Cause, Process, is_jvm_table, is_kafka, package_root, short, table};
use crate::heap::naming::is_jdk;

/// A collection leaks if it has this many entries for each of its owners, and at least [`LEAKED_ENTRIES`].
const ENTRIES_PER_OWNER: u64 = 100;
const LEAKED_ENTRIES: u64 = 1_000;

impl Holder {
    fn outgrows_owners(&self) -> bool {
        let least = self.owners.saturating_mul(ENTRIES_PER_OWNER).max(LEAKED_ENTRIES);
        !self.field.contains(' ') && self.entries.as_ref().is_some_and(|(_, count)| *count >= least)
    }

    /// The row that describes the holder. For an unlisted field, the row is chosen by its reference
    /// path and the class of its entries.
    pub(crate) fn row(&self) -> &'static Cause {
        let entries = self.entries.as_ref().map_or("", |(class, _)| short(class));
        let sources = self.sources.as_ref();
        let varies = |kind| sources.is_some_and(|sources| sources.kind == kind && sources.is_varied);
        let is_of_one = sources
            .is_some_and(|sources| sources.largest.iter().any(|one| one.entries > sources.examined / 2));
        let has =
            |end: &str| entries.ends_with(end) || self.classes.iter().any(|class| class.name.ends_with(end));
        let field = self.application_field.as_ref().unwrap_or(&self.field);
        // A stack tells about a holder as far as it is in the holder's own library.
        let member = self.field.rsplit(' ').next().unwrap_or_default();
        let frames =
            self.stack.iter().map(String::as_str).filter(|frame| package_root(frame) == package_root(member));
        let by_code = Cause::of_code(Area::Heap, frames.chain([member]))
            // A broker's threads run its code all the time, so only the holder's own name counts there.
            .filter(|row| !row.is_of_broker())
            .or_else(|| {
                Cause::of_code(Area::Heap, [member].into_iter()).filter(|_| self.process == Process::Broker)
            })
            .filter(|row| row.filler.is_empty() || self.path.iter().any(|step| row.is_filler(step)));
        match self.known.or(by_code) {
            None if self.waits_for_producer() => &table::BLOCKED_SENDS,
            None if entries == "ConsumerRecords" && matches!(self.entries, Some((_, 1))) => &table::ONE_POLL,
            _ if entries == "ConsumerRecord" && field.contains(".kafka.clients.consumer.internals.") => {
                &table::ONE_POLL
            }
            Some(known) if known.id == "metrics" && varies(SourceKind::ClientId) => match self.process {
                Process::Broker => &table::CLIENT_METRICS,
                _ => &table::METRICS_OF_CLIENTS,
            },
            Some(known) if known.id == "metrics" && varies(SourceKind::Topic) => &table::TOPIC_METRICS,
            Some(known) if known.id == "connections" && is_of_one => &table::CONNECTIONS_OF_ONE,
            Some(known) => known,
            None if self.field.ends_with("ThreadPoolExecutor.workQueue") => &table::EXECUTOR,
            None if self.field == "jdk.internal.vm.Continuation.tail" => &table::VIRTUAL_THREADS,
            None if is_jvm_table(&self.field) => &table::JVM_TABLE,
            None if entries == "SourceRecord" && !self.fillers.is_empty() => {
                let fills = |row: &&Cause| self.fillers.iter().any(|class| row.is_filler(class));
                CAUSES.iter().rfind(fills).unwrap_or(&table::SOURCE_BATCH)
            }
            None if has("SinkRecord") => &table::SINK,
            None if self.path.iter().any(|step| step.ends_with(".WorkerSinkTask.task")) => &table::SINK_STATE,
            None if matches!(entries, "ConsumerRecord" | "ConsumerRecords") => &table::POLLED,
            None if self.per_thread_bytes.is_some() && self.thread_setting().is_some() => &table::PER_THREAD,
            None if is_kafka(field) && !entries.ends_with("Record") && self.outgrows_owners() => {
                &table::LEAK_IN_KAFKA
            }
            None if field.split(' ').any(is_kafka) || field.starts_with("com.yammer.metrics.") => {
                &table::IN_KAFKA
            }
            None if field.split(' ').any(is_jdk) || !field.contains('.') => &table::IN_JDK,
            None => &table::UNKNOWN,
        }
    }

    /// The setting for the number of Kafka's threads of the kind that a holder in Kafka belongs to.
    pub(crate) fn thread_setting(&self) -> Option<&'static str> {
        let name = self.thread.as_ref().filter(|_| is_kafka(&self.field))?;
        let pools = [
            ("kafka-request-handler", "num.io.threads"),
            ("kafka-network-thread", "num.network.threads"),
            ("kafka-log-cleaner-thread", "log.cleaner.threads"),
            ("remote-log-reader", "remote.log.reader.threads"),
        ];
        pools.into_iter().find(|(part, _)| name.contains(part)).map(|(_, setting)| setting)
    }
}
