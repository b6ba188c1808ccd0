//! `weir transaction`: lists transactions, and finds and aborts hanging ones, like `kafka-transactions.sh`.

use std::collections::BTreeSet;

use clap::{Args, Subcommand, value_parser};
use jiff::Timestamp;
use serde_json::{Value, json};
use weir_client::{Admin, ErrorCode, OpenTransaction, TransactionDescription};

use super::admin::{AdminArgs, Outcome, Report, commas, optional, wrong_arguments};
use super::connection::warn;
use super::partitions::{self, PartitionArgs, TopicScope};

const EXAMPLES: &str = "\
Examples:
  weir transaction list --state ongoing
  weir transaction find-hanging
  weir transaction abort orders --partition 0 --start-offset 5000";

const STATE_TOPIC: &str = "__transaction_state";

const STATES: [&str; 7] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "PrepareEpochFence",
    "CompleteCommit",
    "CompleteAbort",
];

/// Arguments of `weir transaction`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the transactional ids, with the age and the partitions of their open transactions
    List {
        /// Only the ids in these states
        #[arg(long, value_name = "STATE,…", value_delimiter = ',', ignore_case = true, value_parser = STATES)]
        state: Vec<String>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// List the transactions that are open in a partition and that no coordinator will end; without a topic, in all
    FindHanging {
        #[command(flatten)]
        partitions: PartitionArgs,
        /// Skip the transactions whose last record is newer than this
        #[arg(long, value_name = "MINUTES", default_value_t = 15)]
        max_transaction_timeout: u32,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Abort a hanging transaction in one partition
    Abort {
        #[command(flatten)]
        partitions: PartitionArgs,
        /// The transaction's first offset, as find-hanging prints it
        #[arg(long, value_name = "OFFSET", value_parser = value_parser!(i64).range(0..))]
        start_offset: i64,
        /// Also abort a transaction that its coordinator has or may have; a later commit then lacks this partition's records
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    match &arguments.action {
        Action::List { state, admin } => admin.run(async |admin, report| list(admin, state, report).await),
        Action::FindHanging { partitions, max_transaction_timeout, admin } => {
            let scopes = partitions.scopes();
            admin.run(async |admin, report| {
                find_hanging(admin, &scopes, *max_transaction_timeout, report).await
            })
        }
        Action::Abort { partitions, start_offset, force, admin } => {
            let [scope] = &partitions.scopes()[..] else {
                wrong_arguments(
                    "name one topic, as in: weir transaction abort orders --partition 0 --start-offset 5000",
                )
            };
            admin.run(async |admin, report| abort(admin, scope, *start_offset, *force, report).await)
        }
    }
}

fn age_ms(time_ms: i64) -> i64 {
    Timestamp::now().as_millisecond().saturating_sub(time_ms).max(0)
}

async fn list(admin: &Admin, states: &[String], report: &mut Report) -> Outcome {
    let is_wanted = |name: &&str| states.iter().any(|state| state.eq_ignore_ascii_case(name));
    let states: Vec<_> = STATES.into_iter().filter(is_wanted).map(str::to_owned).collect();
    let mut rows = Vec::new();
    for it in admin.list_transactions(&states, &[]).await? {
        let partitions = it.partitions.iter().map(partitions::to_json);
        report.item(json!({
            "transactional_id": it.transactional_id,
            "coordinator_id": it.coordinator_id,
            "producer_id": it.producer_id,
            "state": it.state,
            "start_time_ms": it.start_time_ms,
            "partitions": Vec::from_iter(partitions),
        }));
        let (coordinator, producer) = (it.coordinator_id.to_string(), it.producer_id.to_string());
        let seconds = optional(it.start_time_ms.map(|ms| age_ms(ms) / 1000));
        rows.push(vec![it.transactional_id, coordinator, producer, it.state, seconds, commas(it.partitions)]);
    }
    report.table("TRANSACTIONAL-ID COORDINATOR PRODUCER-ID STATE OPEN-SECONDS PARTITIONS", rows);
    Ok(())
}

/// The transactional ids of the producers of `open`.
async fn owners(admin: &Admin, open: &[OpenTransaction]) -> Outcome<Vec<TransactionDescription>> {
    let ids = Vec::from_iter(BTreeSet::from_iter(open.iter().map(|it| it.producer_id)));
    Ok(if ids.is_empty() { Vec::new() } else { admin.list_transactions(&[], &ids).await? })
}

/// Fails if a transactional id could be missing from the coordinators' lists, because its transaction would then look hanging.
async fn require_all_owners_listed(admin: &Admin) -> Outcome {
    let doubt = |cause: &str| Err(format!("a live transaction can look hanging, because {cause}").into());
    if !admin.may_describe_any_transaction().await? {
        return doubt("you lack Describe on all transactional ids");
    }
    match admin.describe_topic(STATE_TOPIC).await {
        Ok(topic) => match topic.partitions.iter().find(|it| it.leader.is_none()) {
            Some(it) => {
                doubt(&format!("{STATE_TOPIC}-{} has no leader, so a coordinator is offline", it.partition))
            }
            None => Ok(()),
        },
        Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => Ok(()),
        Err(error) => doubt(&format!("the coordinators are unknown: {error}")),
    }
}

/// Whether the coordinator of `owner` will end the transaction. A transaction hangs if none will.
fn will_end(owner: &TransactionDescription, open: &OpenTransaction) -> bool {
    owner.producer_id == open.producer_id && owner.partitions.contains(&open.partition)
}

/// Those of `open` that are still open. One that has ended since its lookup has no owner either, but does not hang.
async fn still_open(admin: &Admin, open: &[OpenTransaction]) -> Outcome<Vec<OpenTransaction>> {
    let partitions = Vec::from_iter(BTreeSet::from_iter(open.iter().map(|it| it.partition.clone())));
    let mut now = admin.list_open_transactions(&partitions).await?;
    now.retain(|it| {
        open.iter().any(|before| before.partition == it.partition && before.start_offset == it.start_offset)
    });
    Ok(now)
}

async fn find_hanging(admin: &Admin, scopes: &[TopicScope], minutes: u32, report: &mut Report) -> Outcome {
    let (online, offline): (Vec<_>, Vec<_>) =
        partitions::resolve(admin, scopes).await?.into_iter().partition(|(_, it)| it.leader.is_some());
    for (partition, _) in offline {
        report.note::<()>(Err(format!("{partition} was not searched, because it has no leader").into()));
    }
    let mut open =
        admin.list_open_transactions(&Vec::from_iter(online.into_iter().map(|(it, _)| it))).await?;
    let owners = owners(admin, &open).await?;
    open.retain(|it| !owners.iter().any(|owner| will_end(owner, it)));
    let (hanging, recent): (Vec<_>, Vec<_>) = (still_open(admin, &open).await?.into_iter())
        .partition(|it| age_ms(it.last_timestamp_ms) >= i64::from(minutes) * 60_000);
    if !hanging.is_empty()
        && let Err(doubt) = require_all_owners_listed(admin).await
    {
        warn(&doubt.to_string());
    }
    if !recent.is_empty() {
        warn(&format!(
            "open transactions without a coordinator that have a record of the last {minutes} minutes: {}; \
             --max-transaction-timeout 0 shows them",
            recent.len()
        ));
    } else if hanging.is_empty() {
        report.line("No hanging transaction was found.");
    }
    let mut rows = Vec::new();
    for it in &hanging {
        report.item(to_json(it));
        let figures = [
            it.partition.partition.into(),
            it.start_offset,
            it.producer_id,
            it.producer_epoch.into(),
            age_ms(it.last_timestamp_ms) / 60_000,
        ];
        rows.push(
            [it.partition.topic.to_string()]
                .into_iter()
                .chain(figures.map(|it: i64| it.to_string()))
                .collect(),
        );
    }
    report.table("TOPIC PARTITION START-OFFSET PRODUCER-ID PRODUCER-EPOCH IDLE-MINUTES", rows);
    Ok(())
}

async fn abort(
    admin: &Admin,
    scope: &TopicScope,
    start_offset: i64,
    force: bool,
    report: &mut Report,
) -> Outcome {
    let partitions = Vec::from_iter(scope.resolve(admin).await?.into_keys());
    let [partition] = &partitions[..] else {
        return Err(format!("name one partition of topic {:?} with --partition", scope.name).into());
    };
    let all = admin.list_open_transactions(&partitions).await?;
    let Some(open) = all.iter().find(|it| it.start_offset == start_offset) else {
        let others = match all.is_empty() {
            true => "it has none".to_owned(),
            false => {
                format!("its open transactions start at {}", commas(all.iter().map(|it| it.start_offset)))
            }
        };
        return Err(format!(
            "{partition} has no open transaction that starts at offset {start_offset}; {others}"
        )
        .into());
    };
    if !force {
        let one = std::slice::from_ref(open);
        if let Some(owner) = owners(admin, one).await?.iter().find(|owner| will_end(owner, open)) {
            return Err(format!(
                "the transaction does not hang: the coordinator of {:?} has it in state {} and will end it, at the latest \
                 after its timeout; after an abort, a commit would lack the records of {partition}",
                owner.transactional_id, owner.state
            )
            .into());
        }
        require_all_owners_listed(admin).await.map_err(|doubt| format!("nothing was aborted: {doubt}"))?;
        // A marker names no offset, so it would abort the producer's next transaction.
        if still_open(admin, one).await?.is_empty() {
            return Err("the transaction has ended meanwhile, so nothing was aborted".into());
        }
    }
    admin.abort_transaction(open).await?;
    report.line(&format!(
        "Aborted the transaction of producer {} at offset {start_offset} of {partition}.",
        open.producer_id
    ));
    let mut item = to_json(open);
    item["aborted"] = true.into();
    report.item(item);
    Ok(())
}

fn to_json(open: &OpenTransaction) -> Value {
    json!({
        "topic": &*open.partition.topic,
        "partition": open.partition.partition,
        "start_offset": open.start_offset,
        "producer_id": open.producer_id,
        "producer_epoch": open.producer_epoch,
        "coordinator_epoch": open.coordinator_epoch,
        "last_timestamp_ms": open.last_timestamp_ms,
    })
}
