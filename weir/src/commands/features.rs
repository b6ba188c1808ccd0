//! `weir features`: describes, upgrades and downgrades feature levels, like `kafka-features.sh`.

use clap::{ArgGroup, Args};
use serde_json::json;

use super::admin::AdminArgs;

const EXAMPLES: &str = "\
Examples:
  weir features -b localhost:9092 --describe
  weir features -b localhost:9092 --upgrade --feature group.version=1
  weir features -b localhost:9092 --downgrade --feature group.version=0";

/// Arguments of `weir features`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, group = ArgGroup::new("action").required(true).args(["describe", "upgrade", "downgrade"]))]
pub(crate) struct Arguments {
    /// Show the supported and finalized levels of each feature
    #[arg(long)]
    describe: bool,
    /// Upgrade feature levels, then describe them
    #[arg(long, requires = "feature")]
    upgrade: bool,
    /// Downgrade feature levels, then describe them
    #[arg(long, requires = "feature")]
    downgrade: bool,
    /// A feature and its new level; may be repeated
    #[arg(long, value_name = "NAME=LEVEL", conflicts_with = "describe", value_parser = level)]
    feature: Vec<(String, i16)>,
    #[command(flatten)]
    admin: AdminArgs,
}

fn level(text: &str) -> Result<(String, i16), String> {
    let parsed = text
        .split_once('=')
        .and_then(|(name, level)| Some((name.trim().to_owned(), level.trim().parse().ok()?)));
    parsed.ok_or_else(|| "expected NAME=LEVEL with a number, as in group.version=1".to_owned())
}

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    arguments.admin.run(async |admin, report| {
        if arguments.upgrade {
            admin.upgrade_features(&arguments.feature).await?;
        } else if arguments.downgrade {
            admin.downgrade_features(&arguments.feature).await?;
        }
        let mut rows = Vec::new();
        for feature in admin.describe_features().await? {
            // The broker that describes the features may not have learnt of the new feature levels yet.
            let level = arguments
                .feature
                .iter()
                .find(|(name, _)| *name == feature.name)
                .map_or(feature.level, |it| it.1);
            let (min, max) = feature.supported.into_inner();
            report.item(json!({"name": feature.name, "level": level, "min_level": min, "max_level": max}));
            rows.push(vec![feature.name, level.to_string(), min.to_string(), max.to_string()]);
        }
        report.table("FEATURE LEVEL MIN-LEVEL MAX-LEVEL", rows);
        Ok(())
    })
}
