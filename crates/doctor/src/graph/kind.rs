//! Finds the row of the catalog whose conditions a holder meets.

use super::{Holder, Level, OnStack, SourceKind};
use crate::catalog::condition::Condition;
use crate::catalog::{
    Area, CAUSES, Cause, MANY_CLIENTS, Process, is_jdk, is_jvm_table, is_kafka, package_root, short, table,
};

/// A collection may leak if it has this many entries for each of its owners, and at least [`LEAKED_ENTRIES`].
const ENTRIES_PER_OWNER: u64 = 100;
const LEAKED_ENTRIES: u64 = 1_000;
/// The groups of the metrics that a broker keeps for each client with a quota.
const QUOTA_GROUPS: [&str; 4] = ["Produce", "Fetch", "Request", "ControllerMutation"];

fn is_among(class: &str, ends: &[&str]) -> bool {
    ends.is_empty() || ends.iter().any(|end| class.ends_with(end))
}

impl Holder {
    /// The row that describes the holder, if the conditions of any hold.
    pub(crate) fn fitting_row(&self) -> Option<&'static Cause> {
        let filled = CAUSES.iter().filter(|row| self.fillers.iter().any(|class| row.is_filler(class)));
        let nominated =
            self.known.into_iter().chain(self.by_code()).chain(filled.filter(|_| self.known.is_none()));
        let general = table::GENERAL.iter().filter(|_| self.known.is_none());
        let mut rows = table::SPECIFIC.iter().chain(nominated).chain(table::OPERATIONS).chain(general);
        rows.find(|row| {
            !row.conditions.is_empty() && row.conditions.iter().all(|condition| self.meets(condition))
        })
    }

    pub(crate) fn row(&self) -> &'static Cause {
        self.fitting_row().unwrap_or(&table::UNEXPLAINED)
    }

    /// The operation with which the holder ends, if it does.
    pub(crate) fn operation(&self) -> Option<&OnStack> {
        self.on_stack.as_ref().filter(|place| place.input.is_some())
    }

    /// The row that the code around an unlisted field nominates.
    fn by_code(&self) -> Option<&'static Cause> {
        // A stack tells about a holder as far as it is in the holder's own library.
        let member = self.field.rsplit(' ').next().filter(|_| self.known.is_none())?;
        let frames =
            self.stack.iter().map(String::as_str).filter(|frame| package_root(frame) == package_root(member));
        Cause::of_code(Area::Heap, frames.chain([member]))
            // A broker's threads run its code all the time, so only the holder's own name counts there.
            .filter(|row| !row.is_of_broker())
            .or_else(|| {
                Cause::of_code(Area::Heap, [member].into_iter()).filter(|_| self.process == Process::Broker)
            })
            .filter(|row| row.filler.is_empty() || self.path.iter().any(|step| row.is_filler(step)))
    }

    /// The level that meets a condition on what multiplies.
    pub(crate) fn level(&self, condition: &Condition) -> Option<&Level> {
        let Condition::Multiplies(classes, least) = condition else { return None };
        self.levels
            .all()
            .find(|level| level.is_spread && level.each >= *least && is_among(&level.class, classes))
    }

    pub(crate) fn meets(&self, condition: &Condition) -> bool {
        let field = self.application_field.as_ref().unwrap_or(&self.field);
        let (sources, clients) = (self.sources.as_ref(), &self.clients);
        let entries = self.entries.as_ref().map_or(0, |(_, count)| *count);
        let count = |end: &str| -> u64 {
            self.looked_for.iter().filter(|class| class.name.ends_with(end)).map(|class| class.objects).sum()
        };
        match *condition {
            Condition::Not(inner) => !self.meets(inner),
            Condition::Any(all) => all.iter().any(|inner| self.meets(inner)),
            Condition::All(all) => all.iter().all(|inner| self.meets(inner)),
            Condition::InBroker => self.process == Process::Broker,
            Condition::In(id) => self.known.is_some_and(|row| row.id == id),
            Condition::Field(part) => self.field.contains(part),
            Condition::Via(part) => self.path.iter().any(|step| step.contains(part)),
            Condition::OfKafka => field.split(' ').any(is_kafka) || field.starts_with("com.yammer.metrics."),
            Condition::OfJdk => field.split(' ').any(is_jdk) || !field.contains('.'),
            Condition::JvmTable => is_jvm_table(&self.field),
            Condition::Multiplies(..) => self.level(condition).is_some(),
            Condition::Single(class) => {
                self.levels.all().any(|level| level.count == 1 && short(&level.class) == class)
            }
            Condition::Consists(classes) => {
                let listed = self.classes.iter().filter(|class| is_among(&class.name, classes));
                listed.map(|class| class.bytes).sum::<u64>() > self.bytes / 2
            }
            Condition::Contains(end) => count(end) > 0,
            Condition::MostOf(part, whole) => count(part) >= count(whole).div_ceil(2).max(1),
            Condition::EntriesBelow(bytes) => {
                self.bytes.checked_div(entries).is_some_and(|each| each < bytes)
            }
            Condition::Varied(kind, least) => sources
                .is_some_and(|sources| sources.kind == kind && sources.names >= least && sources.is_spread),
            Condition::OneSource => sources
                .is_some_and(|sources| sources.largest.iter().any(|one| one.entries > sources.examined / 2)),
            Condition::OutgrowsOwners => {
                self.known.is_none()
                    && !self.field.contains(' ')
                    && self.on_stack.is_none()
                    && self.meets(&Condition::OfKafka)
                    && !self.meets(&Condition::Multiplies(&["Record"], 1))
                    && entries >= self.owners.saturating_mul(ENTRIES_PER_OWNER).max(LEAKED_ENTRIES)
            }
            Condition::PerThread => self.per_thread_bytes.is_some() && self.thread_setting().is_some(),
            Condition::WaitsForProducer => self.waits_for_producer(),
            Condition::FilledByTask => !self.fillers.is_empty(),
            Condition::OpenClients => clients.open >= MANY_CLIENTS && clients.open > clients.closed,
            Condition::ClosedClients => clients.closed >= MANY_CLIENTS && clients.closed >= clients.open,
            Condition::Framework => clients.framework.is_some(),
            Condition::HasKeeper => clients.keeper.is_some(),
            Condition::OnFailedStack => self.on_stack.as_ref().is_some_and(|place| place.threads.is_none()),
            Condition::InSeveralThreads => {
                self.operation().and_then(|place| place.threads.as_ref()).is_some_and(|(count, _)| *count > 1)
            }
            Condition::During(input) => {
                self.on_stack.as_ref().is_some_and(|place| place.input == Some(input))
            }
            Condition::QuotaMetrics => {
                self.metric_group.as_deref().is_some_and(|group| QUOTA_GROUPS.contains(&group))
            }
        }
    }

    /// If the holder consists of the parts of the process's own clients, the number of client ids that its metrics show.
    pub(super) fn client_ids(&self) -> Option<u64> {
        let is_by_client = self.meets(&Condition::Varied(SourceKind::ClientId, MANY_CLIENTS));
        // A broker also has metrics for the ids of its remote clients and of its replica fetchers.
        let is_of_client =
            |group: &str| ["producer-", "consumer-", "admin-client-"].iter().any(|it| group.starts_with(it));
        let is_own = self.key() == "metrics"
            && is_by_client
            && (self.process != Process::Broker || self.metric_group.as_deref().is_some_and(is_of_client));
        match &self.sources {
            Some(sources) if is_own => Some(sources.names),
            _ => (self.key() == "leaked-clients").then_some(0),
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
