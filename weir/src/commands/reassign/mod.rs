//! `weir reassign`: plans, starts, watches and cancels moves of replicas, like `kafka-reassign-partitions.sh`.

mod marks;
mod placement;
mod plan;
mod progress;
mod throttle;
mod throttled;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand, value_parser};
use serde_json::json;
use weir_client::{Admin, ErrorCode, Reassignment, TopicPartition};

use self::marks::Marks;
use self::placement::Racks;
use self::plan::{Dirs, Document, Plan, Unmoved};
use self::progress::{Progress, State};
use super::admin::{AdminArgs, Outcome, Report, commas, counted, wrong_arguments};
use super::connection::warn;
use super::figures::Figures;
use super::partitions::{self, PartitionArgs, TopicScope};

const EXAMPLES: &str = "\
Examples:
  weir reassign generate --broker-list 1,2,3,4 > plan.json
  weir reassign generate orders --replication-factor 3 > plan.json
  weir reassign execute plan.json --throttle 50MiB
  weir reassign watch plan.json
  weir reassign cancel plan.json

verify exits with 3 while a partition of the plan is being reassigned.";

const IN_PROGRESS: u8 = 3;
const THROTTLES_REMAIN: &str = "`weir reassign cancel PLAN` removes the throttles that are set";

/// Arguments of `weir reassign`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print a plan that spreads the topics' replicas over brokers; without a topic, those of all topics
    Generate(Generate),
    /// Start the reassignment of a plan
    Execute(Execute),
    /// Show the reassignments that are in progress
    List(AdminArgs),
    /// Compare a plan with the cluster, and remove the throttles if no reassignment is in progress
    Verify(Finish),
    /// Wait until a plan is completed, and remove the throttles; without a plan, wait for all reassignments
    Watch(Finish),
    /// Cancel the reassignments of a plan, and remove the throttles
    Cancel {
        #[command(flatten)]
        finish: Finish,
        /// Cancel all reassignments of the cluster, instead of those of a plan
        #[arg(long, conflicts_with = "PlanFile")]
        all: bool,
    },
}

#[derive(Debug, Args)]
// Other commands take --broker-list for the bootstrap servers.
#[command(mut_arg("bootstrap_server", |arg| arg.alias(None).visible_alias("bootstrap")))]
struct Generate {
    #[command(flatten)]
    partitions: PartitionArgs,
    /// The brokers that will have the replicas [default: all active brokers]
    #[arg(long, value_name = "ID,…", value_delimiter = ',')]
    broker_list: Vec<i32>,
    /// The number of replicas of each partition [default: as many as it has]
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// Ignore the brokers' racks
    #[arg(long)]
    disable_rack_aware: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, Args)]
#[group(multiple = false)]
struct PlanFile {
    /// A plan of `weir reassign generate` or of Kafka's tool
    plan: Option<PathBuf>,
    /// The same as a plan without a flag
    #[arg(long, value_name = "FILE")]
    reassignment_json_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct Execute {
    #[command(flatten)]
    file: PlanFile,
    /// Limit each broker's traffic for the moves to this many bytes per second, such as 50MiB; the throttles are noted in the plan's file
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    throttle: Option<u64>,
    /// Start although a reassignment is in progress; with the same plan, this changes the throttle
    #[arg(long)]
    additional: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, Args)]
struct Finish {
    #[command(flatten)]
    file: PlanFile,
    /// Keep the throttles
    #[arg(long)]
    preserve_throttles: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

fn rate(text: &str) -> Result<u64, &'static str> {
    weir_budget::parse_size(text)
        .filter(|bytes| *bytes > 0)
        .ok_or("expected bytes per second above 0, such as 50MiB")
}

impl PlanFile {
    fn path(&self) -> Option<&Path> {
        self.plan.as_deref().or(self.reassignment_json_file.as_deref())
    }

    fn read(&self) -> Result<Option<Document>, String> {
        self.path().map(plan::read).transpose()
    }

    fn note(&self, marks: &Marks) -> Outcome {
        let Some(path) = self.path() else { return Ok(()) };
        marks.store(path).map_err(|error| format!("cannot note the throttles in {path:?}: {error}").into())
    }

    fn require(&self) -> Result<Document, String> {
        Ok(self.read()?.unwrap_or_else(|| {
            wrong_arguments("name the file of a plan, as `weir reassign generate` prints it")
        }))
    }
}

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode, String> {
    match &arguments.action {
        Action::Generate(generate) => generate.run()?,
        Action::Execute(execute) => {
            let file = execute.file.require()?;
            execute.admin.run(async |admin, report| execute.start(admin, &file, report).await)?;
        }
        Action::List(args) => args.run(async |admin, report| {
            Progress::take(admin, &mut Figures::new(admin, args.timeout()), None).await?.show(report);
            Ok(())
        })?,
        Action::Verify(finish) => return finish.verify(Some(&finish.file.require()?), false),
        Action::Watch(finish) => return finish.verify(finish.file.read()?.as_ref(), true),
        Action::Cancel { finish, all } => {
            let plan = finish.file.read()?;
            if plan.is_none() && !all {
                wrong_arguments("name the file of a plan, or cancel all reassignments with --all");
            }
            finish.admin.run(async |admin, report| finish.cancel(admin, plan.as_ref(), report).await)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn active_brokers(admin: &Admin) -> Outcome<Racks> {
    Ok(admin.describe_cluster().await?.brokers.into_iter().map(|broker| (broker.id, broker.rack)).collect())
}

/// The active brokers. It fails unless `ids` are among them.
async fn require_active(admin: &Admin, ids: impl IntoIterator<Item = &i32>) -> Outcome<Racks> {
    let active = active_brokers(admin).await?;
    match ids.into_iter().find(|id| !active.contains_key(id)) {
        Some(id) => {
            Err(format!("broker {id} is not active; the active brokers are {}", commas(active.keys())).into())
        }
        None => Ok(active),
    }
}

/// Fails unless each replica gets or has its directory without a move between directories. The rollback plans of Kafka's tool name
/// the current directories.
async fn require_dirs(admin: &Admin, dirs: &Dirs) -> Outcome {
    let active = if dirs.is_empty() { Racks::new() } else { active_brokers(admin).await? };
    for (id, wanted) in dirs {
        if !active.contains_key(id) {
            warn(&format!(
                "broker {id} is not active, so its log directories are not compared with the plan"
            ));
            continue;
        }
        let actual = admin.describe_replica_dirs(*id, &Vec::from_iter(wanted.keys().cloned())).await?;
        for (partition, dir) in wanted {
            let possible =
                actual.iter().filter(|(_, replicas)| actual.len() == 1 || replicas.contains(partition));
            if !possible.map(|(path, _)| Path::new(path)).eq([Path::new(dir)]) {
                return Err(format!(
                    "the plan names the log directory {dir:?} for {partition} on broker {id}, which is neither the broker's only \
                     one nor the replica's; write \"any\", or move replicas between directories with kafka-reassign-partitions.sh"
                )
                .into());
            }
        }
    }
    Ok(())
}

/// The plan that the reassignments follow.
fn targets(ongoing: &BTreeMap<TopicPartition, Reassignment>) -> Plan {
    ongoing.iter().map(|(partition, it)| (partition.clone(), it.target())).collect()
}

impl Generate {
    /// Prints the plan, which is JSON in either format.
    fn run(&self) -> Result<(), String> {
        let scopes = self.partitions.scopes();
        self.admin.run(async |admin, report| {
            let (plan, unmoved) = self.plan(admin, &scopes).await?;
            report.document(&plan::to_json(&plan, &unmoved, "\n"));
            Ok(())
        })
    }

    async fn plan(&self, admin: &Admin, scopes: &[TopicScope]) -> Outcome<(Plan, Unmoved)> {
        let mut racks = require_active(admin, &self.broker_list).await?;
        racks.retain(|id, _| self.broker_list.is_empty() || self.broker_list.contains(id));
        if self.disable_rack_aware {
            racks.values_mut().for_each(|rack| *rack = None);
        } else if let Some((id, _)) = racks.iter().find(|(_, rack)| rack.is_none())
            && racks.values().any(Option::is_some)
        {
            return Err(
                format!("broker {id} has no rack, but others have one; add --disable-rack-aware").into()
            );
        }
        let mut moving = targets(&admin.list_reassignments().await?);
        let current: Plan = (partitions::resolve(admin, scopes).await?.into_iter())
            .map(|(partition, it)| (partition.clone(), moving.remove(&partition).unwrap_or(it.replicas)))
            .collect();
        if self.broker_list.is_empty()
            && let Some(id) = current.values().flatten().find(|id| !racks.contains_key(*id))
        {
            return Err(format!(
                "broker {id} has replicas but is not active; wait for it, or move them with --broker-list"
            )
            .into());
        }
        let factor = self.replication_factor.map(usize::from);
        for (partition, replicas) in &current {
            let (count, brokers) = (factor.unwrap_or(replicas.len()), racks.len());
            if !(1..=brokers).contains(&count) {
                return Err(format!(
                    "{partition} cannot have {count} replicas on {}; change --broker-list or --replication-factor",
                    counted(brokers as u64, "broker")
                )
                .into());
            }
        }
        let plan = placement::spread(current.clone(), &racks, factor);
        let copied =
            plan.iter().flat_map(|(it, ids)| ids.iter().filter(|id| !current[it].contains(id))).count();
        let changed = plan.iter().filter(|(it, ids)| current[*it] != **ids).count();
        let (partitions, copied) =
            (counted(plan.len() as u64, "partition"), counted(copied as u64, "replica"));
        let _ = writeln!(
            std::io::stderr(),
            "weir: the plan changes {changed} of {partitions}, and copies {copied}"
        );
        let unmoved = throttle::unmoved(admin, &plan, &current).await;
        Ok((plan, unmoved))
    }
}

impl Execute {
    async fn start(&self, admin: &Admin, file: &Document, report: &mut Report) -> Outcome {
        let Document { plan, dirs, .. } = file;
        let ongoing = admin.list_reassignments().await?;
        if !ongoing.is_empty() && !self.additional {
            return Err(
                "a reassignment is in progress; see `weir reassign list`, and wait or add --additional"
                    .into(),
            );
        }
        require_active(admin, plan.values().flatten()).await?;
        let (mut existing, mut current) = (partitions::resolve(admin, &[]).await?, Plan::new());
        for partition in plan.keys() {
            let found = existing
                .remove(partition)
                .ok_or_else(|| format!("{partition} of the plan does not exist"))?;
            // A partition that is being reassigned already lists the replicas that are being added.
            let is_old = |id: &i32| ongoing.get(partition).is_none_or(|it| !it.adding.contains(id));
            current.insert(partition.clone(), found.replicas.into_iter().filter(is_old).collect());
        }
        require_dirs(admin, dirs).await?;
        let mut unmoved = throttle::unmoved(admin, &current, plan).await;
        unmoved.retain(|it| !ongoing.contains_key(it));
        report.line("To roll back, execute this plan:");
        report.line(&plan::to_json(&current, &unmoved, ""));
        let mut is_throttled = false;
        if let Some(rate) = self.throttle {
            let set =
                throttle::set(admin, file, |marks| self.file.note(marks), &current, &ongoing, rate).await;
            is_throttled =
                set.map_err(|error| format!("{error}; no move has started, and {THROTTLES_REMAIN}"))?;
            report.line(&match is_throttled {
                true => format!(
                    "The throttle is {rate} bytes per second, until `weir reassign watch PLAN` or `verify PLAN` removes it."
                ),
                false => "No partition gains a replica, so no throttle is needed.".to_owned(),
            });
        }
        let targets: Vec<_> =
            plan.iter().map(|(partition, ids)| (partition.clone(), Some(ids.clone()))).collect();
        let outcomes = admin.alter_reassignments(&targets).await;
        let started = outcomes.iter().flatten().filter(|(_, outcome)| outcome.is_ok()).count();
        if is_throttled && started < plan.len() {
            warn(&format!("a move has not started, and {THROTTLES_REMAIN}"));
        }
        for (partition, outcome) in outcomes? {
            let mut item = partitions::to_json(&partition);
            item["previous_replicas"] = json!(current[&partition]);
            item["target_replicas"] = json!(plan[&partition]);
            let success = (started < plan.len()).then(|| format!("Started the reassignment of {partition}."));
            report.change(item, "started", outcome.map_err(Into::into), success.as_deref());
        }
        report.line(&format!("Started the reassignment of {}.", counted(started as u64, "partition")));
        Ok(())
    }
}

impl Finish {
    fn verify(&self, file: Option<&Document>, waits: bool) -> Result<ExitCode, String> {
        let plan = file.map(|file| file.plan.clone());
        let mut code = ExitCode::SUCCESS;
        self.admin.run(async |admin, report| {
            require_dirs(admin, file.map_or(&Dirs::new(), |file| &file.dirs)).await?;
            let mut figures = Figures::new(admin, self.admin.timeout());
            let mut progress = Progress::take(admin, &mut figures, plan).await?;
            if waits {
                progress = progress.wait(admin, &mut figures).await?;
            }
            progress.show(report);
            if progress.count(State::Moving) > 0 {
                code = IN_PROGRESS.into();
                return Ok(());
            }
            // Without a file, the plan consists of the moves that were in progress.
            let seen = if file.is_none() { &progress.plan } else { &Plan::new() };
            self.clear_throttles(admin, file, seen, &progress.ongoing, report).await?;
            match progress.count(State::Differs) as u64 {
                0 => Ok(()),
                count => {
                    Err(format!("the cluster differs from the plan in {}", counted(count, "partition"))
                        .into())
                }
            }
        })?;
        Ok(code)
    }

    async fn cancel(&self, admin: &Admin, file: Option<&Document>, report: &mut Report) -> Outcome {
        let mut moving = admin.list_reassignments().await?;
        let seen = targets(&moving);
        let plan = file.map_or(&seen, |file| &file.plan);
        let wanted =
            Vec::from_iter(moving.keys().filter(|it| plan.contains_key(it)).map(|it| (it.clone(), None)));
        let outcomes = admin.alter_reassignments(&wanted).await?;
        let cancelled = outcomes.values().filter(|outcome| outcome.is_ok()).count();
        for (partition, outcome) in outcomes {
            let mut item = partitions::to_json(&partition);
            if outcome
                .as_ref()
                .is_err_and(|error| error.code() == Some(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS))
            {
                moving.remove(&partition);
                item["cancelled"] = false.into();
                report.item(item);
                continue;
            }
            let success =
                (cancelled < wanted.len()).then(|| format!("Cancelled the reassignment of {partition}."));
            if outcome.is_ok() {
                moving.remove(&partition);
            }
            report.change(item, "cancelled", outcome.map_err(Into::into), success.as_deref());
        }
        report.line(&format!("Cancelled the reassignment of {}.", counted(cancelled as u64, "partition")));
        self.clear_throttles(admin, file, &seen, &moving, report).await?;
        // Moves between directories are not cancelled, and must not keep the other moves from being cancelled.
        require_dirs(admin, file.map_or(&Dirs::new(), |file| &file.dirs)).await
    }

    async fn clear_throttles(
        &self,
        admin: &Admin,
        file: Option<&Document>,
        seen: &Plan,
        moving: &BTreeMap<TopicPartition, Reassignment>,
        report: &mut Report,
    ) -> Outcome {
        if self.preserve_throttles {
            return Ok(());
        }
        if file.is_none() && seen.is_empty() {
            warn(
                "no reassignment is in progress; to remove the throttles of one that has ended, run `weir reassign verify PLAN`",
            );
            return Ok(());
        }
        if let Some(file) = file {
            let is_used_up = throttle::clear(admin, file, seen, &Plan::new(), moving, report).await?;
            // Marks that stayed would undo later changes of the throttles.
            return if is_used_up && file.marks != Marks::default() {
                self.file.note(&Marks::default())
            } else {
                Ok(())
            };
        }
        let plan = seen;
        let topics = partitions::topics_of(plan.keys());
        let neighbors = (partitions::resolve(admin, &[]).await?.into_iter())
            .filter(|(it, _)| topics.contains(&*it.topic) && !plan.contains_key(it))
            .map(|(partition, it)| (partition, it.replicas));
        let file = Document { plan: plan.clone(), ..Document::default() };
        throttle::clear(admin, &file, seen, &neighbors.collect(), moving, report).await.map(drop)
    }
}
