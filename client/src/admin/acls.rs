//! Creates, lists and deletes ACLs.

use weir_protocol::messages::{
    AclCreation, CreateAclsRequest, DeleteAclsFilter, DeleteAclsRequest, DescribeAclsRequest,
};

use super::outcomes::Outcomes;
use super::{Admin, check, entry};
use crate::{Error, Result};

/// The wire code that matches everything in a filter.
const ANY: i8 = 1;

macro_rules! coded {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $code:literal $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum $name {
            /// A value that this client does not know. Brokers refuse it.
            Unknown = 0,
            $(#[doc = concat!("`", $text, "`")] $variant = $code,)*
        }

        impl $name {
            fn from_code(code: i8) -> Self {
                match code {
                    $($code => Self::$variant,)*
                    _ => Self::Unknown,
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(match self {
                    Self::Unknown => "UNKNOWN",
                    $(Self::$variant => $text,)*
                })
            }
        }

        impl std::str::FromStr for $name {
            type Err = Error;

            /// Parses a variant from Kafka's name for it, ignoring case, underscores and hyphens.
            fn from_str(text: &str) -> Result<Self> {
                let plain = |text: &str| text.replace(['_', '-'], "").to_ascii_uppercase();
                let known = [$(($text, Self::$variant)),*];
                let found = known.iter().find(|(name, _)| plain(name) == plain(text));
                found.map(|(_, value)| *value).ok_or_else(|| {
                    Error::Usage(format!("{text:?} is not one of {}", known.map(|(name, _)| name).join(", ")))
                })
            }
        }
    };
}

coded! {
    /// The kind of resource that an ACL protects.
    AclResourceType {
        Topic = 2 "TOPIC",
        Group = 3 "GROUP",
        Cluster = 4 "CLUSTER",
        TransactionalId = 5 "TRANSACTIONAL_ID",
        DelegationToken = 6 "DELEGATION_TOKEN",
        User = 7 "USER",
    }
}

coded! {
    /// How an ACL's name is compared with a resource's. `Match` is for filters: it selects every pattern that applies to a name.
    AclPatternType {
        Match = 2 "MATCH",
        Literal = 3 "LITERAL",
        Prefixed = 4 "PREFIXED",
    }
}

coded! {
    /// What an ACL allows or denies.
    AclOperation {
        All = 2 "ALL",
        Read = 3 "READ",
        Write = 4 "WRITE",
        Create = 5 "CREATE",
        Delete = 6 "DELETE",
        Alter = 7 "ALTER",
        Describe = 8 "DESCRIBE",
        ClusterAction = 9 "CLUSTER_ACTION",
        DescribeConfigs = 10 "DESCRIBE_CONFIGS",
        AlterConfigs = 11 "ALTER_CONFIGS",
        IdempotentWrite = 12 "IDEMPOTENT_WRITE",
        CreateTokens = 13 "CREATE_TOKENS",
        DescribeTokens = 14 "DESCRIBE_TOKENS",
        TwoPhaseCommit = 15 "TWO_PHASE_COMMIT",
    }
}

coded! {
    /// Whether an ACL allows or denies. Any matching denial wins.
    AclPermission {
        Deny = 2 "DENY",
        Allow = 3 "ALLOW",
    }
}

/// One access control entry on one resource pattern.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Acl {
    /// The type of the resource that the ACL applies to.
    pub resource_type: AclResourceType,
    /// The name of the resource, or a prefix of names. The literal `*` matches all; the cluster's name is `kafka-cluster`.
    pub resource_name: String,
    /// Whether `resource_name` is a literal name or a prefix.
    pub pattern_type: AclPatternType,
    /// The principal, such as `User:alice`. `User:*` matches every user.
    pub principal: String,
    /// The client's IP address, or `*`.
    pub host: String,
    /// The operation that the ACL allows or denies.
    pub operation: AclOperation,
    /// Whether the ACL allows or denies the operation.
    pub permission: AclPermission,
}

impl Acl {
    /// Allows `principal` an operation on the resource of this literal name, from any host.
    pub fn allow(
        principal: impl Into<String>,
        operation: AclOperation,
        resource_type: AclResourceType,
        resource_name: impl Into<String>,
    ) -> Self {
        Self {
            resource_type,
            resource_name: resource_name.into(),
            pattern_type: AclPatternType::Literal,
            principal: principal.into(),
            host: "*".to_owned(),
            operation,
            permission: AclPermission::Allow,
        }
    }

    /// Sets whether the ACL allows or denies the operation.
    #[must_use]
    pub fn permission(self, permission: AclPermission) -> Self {
        Self { permission, ..self }
    }

    /// Sets how the ACL's resource name is matched.
    #[must_use]
    pub fn pattern_type(self, pattern_type: AclPatternType) -> Self {
        Self { pattern_type, ..self }
    }

    /// Restricts the ACL to one client address.
    #[must_use]
    pub fn host(self, host: impl Into<String>) -> Self {
        Self { host: host.into(), ..self }
    }
}

/// Selects ACLs by the fields of [`Acl`]. `None` matches everything, so the default selects all ACLs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "documented on Acl")]
pub struct AclFilter {
    pub resource_type: Option<AclResourceType>,
    pub resource_name: Option<String>,
    pub pattern_type: Option<AclPatternType>,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: Option<AclOperation>,
    pub permission: Option<AclPermission>,
}

impl From<Acl> for AclFilter {
    /// Creates a filter that matches exactly this ACL.
    fn from(acl: Acl) -> Self {
        Self {
            resource_type: Some(acl.resource_type),
            resource_name: Some(acl.resource_name),
            pattern_type: Some(acl.pattern_type),
            principal: Some(acl.principal),
            host: Some(acl.host),
            operation: Some(acl.operation),
            permission: Some(acl.permission),
        }
    }
}

/// Converts an ACL filter to a DescribeAcls or DeleteAcls message, which have the same fields.
macro_rules! on_the_wire {
    ($message:ident, $filter:expr) => {
        $message {
            resource_type_filter: $filter.resource_type.map_or(ANY, |value| value as i8),
            resource_name_filter: $filter.resource_name.clone(),
            pattern_type_filter: $filter.pattern_type.map_or(ANY, |value| value as i8),
            principal_filter: $filter.principal.clone(),
            host_filter: $filter.host.clone(),
            operation: $filter.operation.map_or(ANY, |value| value as i8),
            permission_type: $filter.permission.map_or(ANY, |value| value as i8),
            ..Default::default()
        }
    };
}

/// Builds an ACL from the two structs of a response that hold its resource pattern and its access control entry.
macro_rules! acl_of {
    ($pattern:expr, $entry:expr) => {
        Acl {
            resource_type: AclResourceType::from_code($pattern.resource_type),
            resource_name: $pattern.resource_name.clone(),
            pattern_type: AclPatternType::from_code($pattern.pattern_type),
            principal: $entry.principal.clone(),
            host: $entry.host.clone(),
            operation: AclOperation::from_code($entry.operation),
            permission: AclPermission::from_code($entry.permission_type),
        }
    };
}

impl Admin {
    /// Creates ACLs, and returns a result for each, in order. Creating one that exists succeeds.
    ///
    /// The brokers of a Kafka cluster enforce them a moment later.
    pub async fn create_acls(&self, acls: &[Acl]) -> Result<Vec<Result<()>>> {
        const CONTEXT: &str = "creating ACLs";
        let creation = |acl: &Acl| AclCreation {
            resource_type: acl.resource_type as i8,
            resource_name: acl.resource_name.clone(),
            resource_pattern_type: acl.pattern_type as i8,
            principal: acl.principal.clone(),
            host: acl.host.clone(),
            operation: acl.operation as i8,
            permission_type: acl.permission as i8,
            ..Default::default()
        };
        let request =
            CreateAclsRequest { creations: acls.iter().map(creation).collect(), ..Default::default() };
        self.retry(CONTEXT, || async {
            let mut results = self.cluster.call_any(|_| request.clone()).await?.results.into_iter();
            let result = |_| {
                let result = entry(CONTEXT, &mut results)?;
                match check(CONTEXT, result.error_code, result.error_message) {
                    Err(error) if error.is_retriable() => Err(error),
                    outcome => Ok(outcome),
                }
            };
            acls.iter().map(result).collect()
        })
        .await
    }

    /// The ACLs that match `filter`, sorted.
    pub async fn describe_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>> {
        const CONTEXT: &str = "listing ACLs";
        self.retry(CONTEXT, || async {
            let response = self.cluster.call_any(|_| on_the_wire!(DescribeAclsRequest, filter)).await?;
            check(CONTEXT, response.error_code, response.error_message)?;
            let patterns = response.resources.iter();
            let mut acls: Vec<_> = patterns
                .flat_map(|pattern| pattern.acls.iter().map(move |entry| acl_of!(pattern, entry)))
                .collect();
            acls.sort();
            Ok(acls)
        })
        .await
    }

    /// Deletes the ACLs that match any of `filters`, and returns a result for each filter, in order. It has the ACLs that the
    /// filter has matched, each with the result of its deletion.
    pub async fn delete_acls(&self, filters: &[AclFilter]) -> Vec<Result<Vec<(Acl, Result<()>)>>> {
        const CONTEXT: &str = "deleting ACLs";
        let outcomes = &Outcomes::new(0..filters.len(), &[]);
        let attempt = |pending: Vec<usize>| async move {
            let filters =
                pending.iter().map(|index| on_the_wire!(DeleteAclsFilter, filters[*index])).collect();
            let request = DeleteAclsRequest { filters, ..Default::default() };
            let results = self.cluster.call_any(|_| request.clone()).await.map(|response| {
                // Only its position relates a result to its filter, so none can be trusted if one is missing.
                let is_complete = response.filter_results.len() == pending.len();
                let mut results = response.filter_results.into_iter().filter(|_| is_complete);
                let result = |_| {
                    let result = entry(CONTEXT, &mut results)?;
                    check(CONTEXT, result.error_code, result.error_message)?;
                    let acls = result.matching_acls.into_iter();
                    Ok(acls
                        .map(|it| (acl_of!(it, it), check(CONTEXT, it.error_code, it.error_message)))
                        .collect())
                };
                pending.iter().map(result).collect()
            });
            outcomes.record(&pending, results);
        };
        outcomes.complete(self, |_| CONTEXT.to_owned(), attempt).await.into_values().collect()
    }
}
