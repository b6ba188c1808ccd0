//! `weir quota`: describes and changes client quotas, with the entity flags of `kafka-configs.sh`.

use std::collections::BTreeMap;

use clap::{ArgGroup, Args};
use serde_json::json;
use weir_client::{Admin, QuotaEntity};

use super::admin::{AdminArgs, Outcome, Report};
use super::connection::name_value;

const EXAMPLES: &str = "\
Quotas of users and client ids:
  producer_byte_rate, consumer_byte_rate   bytes per second
  request_percentage                       percent of one thread's time
  controller_mutation_rate                 partitions created or deleted per second
Quota of addresses:
  connection_creation_rate                 connections per second

Examples:
  weir quota -b localhost:9092 --alter --user alice --add-config producer_byte_rate=1048576,consumer_byte_rate=2097152
  weir quota -b localhost:9092 --alter --ip-defaults --add-config connection_creation_rate=20
  weir quota -b localhost:9092 --alter --user alice --delete-config consumer_byte_rate
  weir quota -b localhost:9092 --describe";

/// Arguments of `weir quota`.
#[derive(Debug, Args)]
#[command(
    after_help = EXAMPLES,
    group = ArgGroup::new("action").required(true).args(["describe", "alter"]),
    group = ArgGroup::new("entity").multiple(true),
    group = ArgGroup::new("change").multiple(true).conflicts_with("describe"),
)]
pub(crate) struct Arguments {
    /// Show the quotas of the entities that have these parts, or all quotas
    #[arg(long)]
    describe: bool,
    /// Change the entity's quotas atomically
    #[arg(long, requires_all = ["entity", "change"])]
    alter: bool,
    /// A principal's name, without User:
    #[arg(long, value_name = "NAME", group = "entity")]
    user: Option<String>,
    /// Each user that has no quota of its own
    #[arg(long, group = "entity", conflicts_with = "user")]
    user_defaults: bool,
    /// A client id
    #[arg(long, value_name = "ID", group = "entity")]
    client: Option<String>,
    /// Each client id that has no quota of its own
    #[arg(long, group = "entity", conflicts_with = "client")]
    client_defaults: bool,
    /// An IP address
    #[arg(long, value_name = "ADDRESS", group = "entity", conflicts_with_all = ["user", "user_defaults", "client", "client_defaults"])]
    ip: Option<String>,
    /// Each address that has no quota of its own
    #[arg(long, group = "entity", conflicts_with_all = ["ip", "user", "user_defaults", "client", "client_defaults"])]
    ip_defaults: bool,
    /// Quotas to set
    #[arg(long, value_name = "NAME=VALUE,…", group = "change", value_delimiter = ',', value_parser = quota)]
    add_config: Vec<(String, f64)>,
    /// Quotas to remove
    #[arg(long, value_name = "NAME,…", group = "change", value_delimiter = ',')]
    delete_config: Vec<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

fn quota(text: &str) -> Result<(String, f64), String> {
    let (name, value) = name_value(text)?;
    let number = value.trim().parse().ok().filter(|number: &f64| number.is_finite() && *number > 0.0);
    Ok((name, number.ok_or("expected a number above 0, without a unit")?))
}

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let entity = arguments.entity();
    arguments.admin.run(async |admin, report| {
        if arguments.alter {
            return arguments.alter(admin, &entity, report).await;
        }
        let mut rows = Vec::new();
        for (entity, quotas) in admin.describe_quotas(&entity).await? {
            let parts: BTreeMap<_, _> = entity.parts().collect();
            let name = |kind| parts.get(kind).map_or("", |name| name.unwrap_or("<default>")).to_owned();
            let row = |(key, value): (&String, &f64)| {
                vec![name("user"), name("client-id"), name("ip"), key.clone(), value.to_string()]
            };
            rows.extend(quotas.iter().map(row));
            report.item(json!({ "entity": parts, "quotas": quotas }));
        }
        report.table("USER CLIENT-ID IP QUOTA VALUE", rows);
        Ok(())
    })
}

impl Arguments {
    fn entity(&self) -> QuotaEntity {
        let mut entity = QuotaEntity::new();
        if self.user.is_some() || self.user_defaults {
            entity = entity.user(self.user.as_deref());
        }
        if self.client.is_some() || self.client_defaults {
            entity = entity.client_id(self.client.as_deref());
        }
        if self.ip.is_some() || self.ip_defaults {
            entity = entity.ip(self.ip.as_deref());
        }
        entity
    }

    async fn alter(&self, admin: &Admin, entity: &QuotaEntity, report: &mut Report) -> Outcome {
        let deleted: Vec<_> = self.delete_config.iter().map(|name| name.trim()).collect();
        // A broker accepts the removal of any quota name, so removing a misspelled one would appear to succeed.
        if !deleted.is_empty() {
            let current = admin.describe_quotas(entity).await?.remove(entity).unwrap_or_default();
            if let Some(name) = deleted.iter().find(|name| !current.contains_key(**name)) {
                return Err(format!("{name:?} is not set for {entity}; nothing was changed").into());
            }
        }
        let added = self.add_config.iter().map(|(name, value)| (name.as_str(), Some(*value)));
        let changes: Vec<_> = added.clone().chain(deleted.iter().map(|name| (*name, None))).collect();
        admin.alter_quotas(entity, &changes).await?;
        report.line(&format!("Completed updating the quotas of {entity}."));
        let (parts, added): (BTreeMap<_, _>, BTreeMap<_, _>) = (entity.parts().collect(), added.collect());
        report.item(json!({ "entity": parts, "added": added, "deleted": deleted }));
        Ok(())
    }
}
