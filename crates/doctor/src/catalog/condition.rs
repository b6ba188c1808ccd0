//! The conditions that a row states on the facts of a dump's holder. `graph::kind` evaluates them.

/// What a name in a dump is the name of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceKind {
    Topic,
    GroupId,
    TransactionalId,
    ClientId,
    Address,
    Store,
    Connector,
    User,
    Thread,
    Task,
    Node,
}

/// The input of one operation of a thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Input {
    Record,
    /// The records of one call of a connector's task.
    Batch,
    Request,
}

/// A class is given by the end of its name, and an empty list of classes allows any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    Not(&'static Condition),
    Any(&'static [Condition]),
    All(&'static [Condition]),
    InBroker,

    /// The fields of the row with this id have recognized the holder.
    In(&'static str),
    /// The name of the holder's field contains this text.
    Field(&'static str),
    /// A step of the path from a GC root to the holder contains this text.
    Via(&'static str),
    OfKafka,
    /// The field is the JDK's, and no field of the application was found for it.
    OfJdk,
    /// The field is one of the JDK's tables of classes and jars.
    JvmTable,

    /// Most of the bytes are below instances of one class, of which none dominates, and of which each parent has this many.
    Multiplies(&'static [&'static str], u64),
    /// Most of the bytes are below the only instance of this class.
    Single(&'static str),
    /// Instances of one of these classes are themselves most of the bytes.
    Consists(&'static [&'static str]),
    /// The holder has an instance of this class.
    Contains(&'static str),
    /// The holder has instances of the first class, and at least half as many as of the second.
    MostOf(&'static str, &'static str),
    /// The mean size of an entry is below this many bytes.
    EntriesBelow(u64),
    /// The entries have at least this many names, and no name has a quarter of their bytes.
    Varied(SourceKind, u64),
    /// Most entries have the same name.
    OneSource,
    /// A lasting collection in Kafka has far more entries than the process has owners for, and those are not records.
    OutgrowsOwners,
    /// Each thread of one of a broker's pools has its own value of the field.
    PerThread,
    /// The threads that drain the queue wait for a producer.
    WaitsForProducer,
    /// The field is Connect's, and the dump shows the task that fills it.
    FilledByTask,

    /// The holder has many Kafka clients, and most of them are open.
    OpenClients,
    ClosedClients,
    /// A framework's field refers to the clients, or no field does and a framework runs in the process.
    Framework,
    /// The dump shows the field that keeps the clients.
    HasKeeper,

    /// Only the local variables of the failed thread keep the holder.
    OnFailedStack,
    /// Only local variables keep the holder, and they end with their thread's present operation.
    During(Input),
    /// Several threads were in that operation, and the failed one does not have most of the bytes.
    InSeveralThreads,

    /// The holder's metrics are those that a broker keeps for its quotas.
    QuotaMetrics,
}

impl Condition {
    /// Whether the condition needs to know if a holder has instances of `class`.
    pub(super) fn looks_for(&self, class: &str) -> bool {
        match self {
            Self::Not(inner) => inner.looks_for(class),
            Self::Any(all) | Self::All(all) => all.iter().any(|inner| inner.looks_for(class)),
            Self::Contains(end) => class.ends_with(end),
            Self::MostOf(part, whole) => class.ends_with(part) || class.ends_with(whole),
            _ => false,
        }
    }
}
