//! `weir leaders elect`: gives partitions their preferred leaders back, like `kafka-leader-election.sh`.

use clap::{Args, Subcommand};
use weir_client::ErrorCode;

use super::admin::{AdminArgs, counted};
use super::partitions::{self, PartitionArgs};

const EXAMPLES: &str = "\
Examples:
  weir leaders elect
  weir leaders elect orders payments:0,1";

/// Arguments of `weir leaders`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Make the first replica of each partition its leader; without a topic, in all partitions
    #[command(after_help = EXAMPLES)]
    Elect {
        #[command(flatten)]
        partitions: PartitionArgs,
        /// The flag of Kafka's tool for what applies anyway
        #[arg(long, hide = true, ignore_case = true, value_parser = ["preferred"])]
        election_type: Option<String>,
        /// The flag of Kafka's tool for what applies without a topic
        #[arg(long, hide = true, conflicts_with_all = ["topics", "topic"])]
        all_topic_partitions: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let Action::Elect { partitions, admin, .. } = &arguments.action;
    let scopes = partitions.scopes();
    admin.run(async |admin, report| {
        // Only the controller knows all partitions: the metadata lacks the topics that the user may not describe.
        let selected = match scopes.is_empty() {
            true => None,
            false => Some(Vec::from_iter(partitions::resolve(admin, &scopes).await?.into_keys())),
        };
        let outcomes = admin.elect_preferred_leaders(selected.as_deref()).await?;
        let is_needed = !outcomes.is_empty();
        let elected = outcomes.values().filter(|outcome| outcome.is_ok()).count();
        let is_partial = elected < outcomes.len();
        for (partition, outcome) in outcomes {
            let outcome = outcome.map_err(|error| match error.code() {
                Some(ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE) => {
                    format!("the preferred leader of {partition} is down or not in sync; see `weir cluster wait-healthy`").into()
                }
                _ => error.into(),
            });
            let success = is_partial.then(|| format!("Elected the preferred leader of {partition}."));
            report.change(partitions::to_json(&partition), "elected", outcome, success.as_deref());
        }
        report.line(&match is_needed {
            true => format!("Elected the preferred leader of {}.", counted(elected as u64, "partition")),
            false => "Every partition already has its preferred leader.".to_owned(),
        });
        Ok(())
    })
}
