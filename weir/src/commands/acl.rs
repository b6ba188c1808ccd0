//! `weir acl`: lists, adds and removes ACLs, with the flags of `kafka-acls.sh`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use clap::{ArgGroup, Args};
use serde_json::json;
use weir_client::{Acl, AclFilter, AclOperation, AclPatternType, AclPermission, AclResourceType, Admin};
use weir_metadata::acl::{CLUSTER_NAME, host_address};

use super::admin::{AdminArgs, Outcome, Report, commas, confirm, optional, wrong_arguments};

const EXAMPLES: &str = "\
Examples:
  weir acl -b localhost:9092 --add --allow-principal User:alice --producer --topic orders
  weir acl -b localhost:9092 --add --allow-principal User:bob --consumer --topic orders --group billing
  weir acl -b localhost:9092 --add --deny-principal 'User:*' --operation Write --topic audit. --resource-pattern-type prefixed
  weir acl -b localhost:9092 --list --topic orders --resource-pattern-type match
  weir acl -b localhost:9092 --remove --allow-principal User:alice --producer --topic orders";

/// Arguments of `weir acl`.
#[derive(Debug, Args)]
#[command(
    after_help = EXAMPLES,
    group = ArgGroup::new("action").required(true).args(["list", "add", "remove"]),
    group = ArgGroup::new("resource").multiple(true),
    group = ArgGroup::new("who").multiple(true).conflicts_with("list"),
)]
pub(crate) struct Arguments {
    /// Show the ACLs of the resources, or all ACLs
    #[arg(long)]
    list: bool,
    /// Add an ACL for each resource, principal, host and operation
    #[arg(long, requires_all = ["resource", "who"])]
    add: bool,
    /// Remove those ACLs; without a principal, all ACLs of the resources
    #[arg(long, requires = "resource")]
    remove: bool,
    /// A topic, or * for all; resources, principals, hosts and operations are repeatable
    #[arg(long, short = 't', group = "resource", help_heading = "Resources")]
    topic: Vec<String>,
    /// A group, or * for all
    #[arg(long, group = "resource", help_heading = "Resources")]
    group: Vec<String>,
    /// The cluster
    #[arg(long, group = "resource", help_heading = "Resources")]
    cluster: bool,
    /// A transactional id, or * for all
    #[arg(long, value_name = "ID", group = "resource", help_heading = "Resources")]
    transactional_id: Vec<String>,
    /// How names are compared; match and any only select existing ACLs
    #[arg(long, value_name = "TYPE", default_value = "literal", ignore_case = true,
        value_parser = ["literal", "prefixed", "match", "any"], help_heading = "Resources")]
    resource_pattern_type: String,
    /// A principal to allow, such as User:alice or User:*
    #[arg(long, value_name = "PRINCIPAL", group = "who", value_parser = principal)]
    allow_principal: Vec<String>,
    /// A principal to deny; any matching denial wins
    #[arg(long, value_name = "PRINCIPAL", group = "who", value_parser = principal, conflicts_with_all = ["producer", "consumer"])]
    deny_principal: Vec<String>,
    /// An IP address that the allowed principals connect from [default: *]
    #[arg(long, value_name = "ADDRESS", requires = "allow_principal")]
    allow_host: Vec<String>,
    /// An IP address that the denied principals connect from [default: *]
    #[arg(long, value_name = "ADDRESS", requires = "deny_principal")]
    deny_host: Vec<String>,
    /// Read, Write, Create, Delete, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite,
    /// TwoPhaseCommit or All [default: All]
    #[arg(long, requires = "who", conflicts_with_all = ["producer", "consumer"])]
    operation: Vec<AclOperation>,
    /// Write, Describe and Create on the topics; Write and Describe on the transactional ids
    #[arg(long, requires_all = ["topic", "allow_principal"])]
    producer: bool,
    /// With --producer: IdempotentWrite on the cluster, which brokers before Kafka 2.8 need
    #[arg(long, requires = "producer")]
    idempotent: bool,
    /// Read and Describe on the topics, and Read on the groups
    #[arg(long, requires_all = ["topic", "group", "allow_principal"])]
    consumer: bool,
    /// List only the ACLs of this principal
    #[arg(long, conflicts_with_all = ["add", "remove"], value_parser = principal)]
    principal: Vec<String>,
    /// Remove all ACLs of a resource, or by match or any, without confirmation
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

fn principal(text: &str) -> Result<String, String> {
    // Trim strings as Java's `String.trim` does, which keeps Unicode white space.
    let text = weir_protocol::java::trim(text);
    match text.split_once(':') {
        Some((kind, name)) if !kind.is_empty() && !name.is_empty() => Ok(text.to_owned()),
        _ => Err("expected TYPE:NAME, such as User:alice".to_owned()),
    }
}

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let acls = arguments.acls();
    if arguments.add && arguments.selects_by_search() {
        wrong_arguments("--add needs --resource-pattern-type literal or prefixed");
    }
    let is_address =
        |host: &str| host == "*" || host.split('/').next().is_some_and(|it| it.parse::<IpAddr>().is_ok());
    if let Some(acl) = acls.iter().find(|acl| arguments.add && !is_address(&acl.host)) {
        wrong_arguments(&format!("the host {:?} would match no client; give an IP address or *", acl.host));
    }
    arguments.admin.run(async |admin, report| {
        let shown = if arguments.add {
            let results = admin.create_acls(&acls).await?;
            let is_added = |(acl, result): (Acl, weir_client::Result<()>)| {
                report
                    .note(result.map_err(|error| format!("{}: {error}", row(&acl).join(" ")).into()))
                    .map(|()| acl)
            };
            let added: Vec<_> = acls.into_iter().zip(results).filter_map(is_added).collect();
            report.line(&format!("Added {}.", counted(&added)));
            added
        } else if arguments.remove {
            let removed = arguments.remove(admin, acls, report).await?;
            report.line(&format!("Removed {}.", counted(&removed)));
            removed
        } else {
            let mut acls = matching(admin, &arguments.resource_filters()).await?;
            acls.retain(|acl| arguments.principal.is_empty() || arguments.principal.contains(&acl.principal));
            acls
        };
        show(&shown, report);
        Ok(())
    })
}

impl Arguments {
    /// The value of `--resource-pattern-type`, or `None` for `any`.
    fn pattern_type(&self) -> Option<AclPatternType> {
        self.resource_pattern_type.parse().ok()
    }

    fn selects_by_search(&self) -> bool {
        matches!(self.pattern_type(), None | Some(AclPatternType::Match))
    }

    fn resources(&self) -> Vec<(AclResourceType, &str)> {
        use AclResourceType::*;
        let named = [(Topic, &self.topic), (Group, &self.group), (TransactionalId, &self.transactional_id)];
        let named = named
            .into_iter()
            .flat_map(|(kind, names)| names.iter().map(move |name| (kind, name.trim_ascii())));
        named.chain((self.cluster || self.idempotent).then_some((Cluster, CLUSTER_NAME))).collect()
    }

    /// The operations that the flags ask for on a kind of resource.
    fn operations(&self, kind: AclResourceType) -> Vec<AclOperation> {
        use AclOperation::*;
        let (producer, consumer, valid): (&[_], &[_], &[_]) = match kind {
            AclResourceType::Topic => (
                &[Write, Describe, Create],
                &[Read, Describe],
                &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs],
            ),
            AclResourceType::Group => {
                (&[], &[Read], &[Read, Delete, Describe, DescribeConfigs, AlterConfigs])
            }
            AclResourceType::TransactionalId => (&[Write, Describe], &[], &[Write, Describe, TwoPhaseCommit]),
            _ => (
                if self.idempotent { &[IdempotentWrite] } else { &[] },
                &[],
                &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite],
            ),
        };
        if let Some(other) = self.operation.iter().find(|it| self.add && **it != All && !valid.contains(it)) {
            wrong_arguments(&format!(
                "{other} is not an operation on a {kind}; those are {},ALL",
                commas(valid)
            ));
        }
        if !self.producer && !self.consumer {
            return if self.operation.is_empty() { vec![All] } else { self.operation.clone() };
        }
        let roles = [(self.producer, producer), (self.consumer, consumer)];
        let operations: Vec<_> =
            roles.into_iter().filter(|(has, _)| *has).flat_map(|(_, all)| all).copied().collect();
        if operations.is_empty() {
            wrong_arguments(&format!(
                "this role has no operation on a {kind}; use --operation in another command"
            ));
        }
        operations
    }

    /// One ACL for each resource, principal, host and operation.
    fn acls(&self) -> Vec<Acl> {
        let mut acls = BTreeSet::new();
        let sides = [
            (AclPermission::Allow, &self.allow_principal, &self.allow_host),
            (AclPermission::Deny, &self.deny_principal, &self.deny_host),
        ];
        for (permission, principals, hosts) in sides {
            // Normalize each IP address, because brokers compare an ACL's host with the client's address as text.
            let spelled = |host: &String| host.parse().map_or_else(|_| host.clone(), host_address);
            let hosts =
                if hosts.is_empty() { vec!["*".to_owned()] } else { hosts.iter().map(spelled).collect() };
            for (principal, host) in principals.iter().flat_map(|it| hosts.iter().map(move |host| (it, host)))
            {
                for (kind, name) in self.resources() {
                    let pattern_type = self.pattern_type_of(kind).unwrap_or(AclPatternType::Literal);
                    let acl =
                        |operation| Acl::allow(principal, operation, kind, name).pattern_type(pattern_type);
                    acls.extend(
                        self.operations(kind).into_iter().map(|it| acl(it).permission(permission).host(host)),
                    );
                }
            }
        }
        acls.into_iter().collect()
    }

    /// The pattern type for ACLs on this kind of resource. The prefixed type does not apply to the cluster resource, which
    /// has only one name.
    fn pattern_type_of(&self, kind: AclResourceType) -> Option<AclPatternType> {
        match self.pattern_type() {
            Some(AclPatternType::Prefixed) if kind == AclResourceType::Cluster => {
                Some(AclPatternType::Literal)
            }
            pattern_type => pattern_type,
        }
    }

    /// All ACLs of each resource; without a resource, all ACLs.
    fn resource_filters(&self) -> Vec<AclFilter> {
        let filter = |(kind, name): (_, &str)| {
            let mut filter = AclFilter::default();
            (filter.resource_type, filter.resource_name) = (Some(kind), Some(name.to_owned()));
            filter.pattern_type = self.pattern_type_of(kind);
            filter
        };
        let filters: Vec<_> = self.resources().into_iter().map(filter).collect();
        if filters.is_empty() { vec![AclFilter::default()] } else { filters }
    }

    async fn remove(&self, admin: &Admin, acls: Vec<Acl>, report: &mut Report) -> Outcome<Vec<Acl>> {
        let is_exact = !acls.is_empty() && !self.selects_by_search();
        let filter = |acl: Acl| {
            let pattern_type = self.pattern_type_of(acl.resource_type);
            let mut filter = AclFilter::from(acl);
            filter.pattern_type = pattern_type;
            filter
        };
        let mut filters =
            if acls.is_empty() { self.resource_filters() } else { acls.into_iter().map(filter).collect() };
        if !is_exact && !self.force {
            let found = matching(admin, &filters).await?;
            if found.is_empty() {
                return Ok(found);
            }
            ask(&found)?;
            // Delete only the ACLs whose removal the user has confirmed.
            filters = found.into_iter().map(AclFilter::from).collect();
        }
        let mut removed = BTreeSet::new();
        for (filter, matched) in filters.iter().zip(admin.delete_acls(&filters).await) {
            let matched = matched.map_err(|error| format!("{}: {error}", filter_text(filter)).into());
            for (acl, outcome) in report.note(matched).unwrap_or_default() {
                let outcome = outcome.map_err(|error| format!("{}: {error}", row(&acl).join(" ")).into());
                removed.extend(report.note(outcome).map(|()| acl));
            }
        }
        Ok(Vec::from_iter(removed))
    }
}

/// The fields that a filter selects by, in the order of [`row`].
fn filter_text(filter: &AclFilter) -> String {
    let fields = [
        optional(filter.resource_type),
        optional(filter.resource_name.as_ref()),
        optional(filter.pattern_type),
        optional(filter.principal.as_ref()),
        optional(filter.host.as_ref()),
        optional(filter.operation),
        optional(filter.permission),
    ];
    Vec::from_iter(fields.into_iter().filter(|field| !field.is_empty())).join(" ")
}

async fn matching(admin: &Admin, filters: &[AclFilter]) -> Outcome<Vec<Acl>> {
    let mut acls = BTreeSet::new();
    for filter in filters {
        acls.extend(admin.describe_acls(filter).await?);
    }
    Ok(acls.into_iter().collect())
}

fn ask(acls: &[Acl]) -> Outcome {
    let (lines, what) = (Vec::from_iter(acls.iter().map(|acl| row(acl).join(" "))), counted(acls));
    let refusal = format!("this would remove {what}; check with --list, and add --force");
    if confirm(&lines, &format!("Remove {what}?"), &refusal)? {
        Ok(())
    } else {
        Err("nothing was removed".into())
    }
}

fn counted(acls: &[Acl]) -> String {
    super::admin::counted(acls.len() as u64, "ACL")
}

fn row(acl: &Acl) -> Vec<String> {
    let Acl { resource_type, resource_name, pattern_type, principal, host, operation, permission, .. } = acl;
    let cells: [&dyn ToString; 7] =
        [resource_type, resource_name, pattern_type, principal, host, operation, permission];
    cells.map(ToString::to_string).into()
}

fn show(acls: &[Acl], report: &mut Report) {
    for acl in acls {
        report.item(json!({
            "resource_type": acl.resource_type.to_string(),
            "resource_name": acl.resource_name,
            "pattern_type": acl.pattern_type.to_string(),
            "principal": acl.principal,
            "host": acl.host,
            "operation": acl.operation.to_string(),
            "permission": acl.permission.to_string(),
        }));
    }
    report.table("RESOURCE NAME PATTERN PRINCIPAL HOST OPERATION PERMISSION", acls.iter().map(row).collect());
}
