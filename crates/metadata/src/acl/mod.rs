//! Access control lists: Kafka's vocabulary, an index that decides as `StandardAuthorizer` does, and the filters of the ACL APIs.

mod filter;
mod host;
mod index;

#[cfg(test)]
mod tests;

pub use filter::AclFilter;
pub(crate) use host::HostPattern;
pub use host::host_address;
pub use index::{AclIndex, Requester, Verdict};

/// The only value of `authorizer.class.name` that is supported.
pub(crate) const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
/// The name of the one cluster resource.
pub const CLUSTER_NAME: &str = "kafka-cluster";

/// The literal resource name, and the host, that match everything.
pub(crate) const WILDCARD: &str = "*";
pub(crate) const WILDCARD_PRINCIPAL: &str = "User:*";

/// Kafka's numeric ACL codes other than those for the operations and resource types that a request can have.
pub(crate) mod code {
    /// The code with which an ACL filter matches any resource type, pattern type, operation or permission.
    pub(crate) const ANY: i8 = 1;
    /// The pattern type with which an ACL filter selects all patterns that apply to a resource name.
    pub(crate) const MATCH: i8 = 2;
    pub(crate) const LITERAL: i8 = 3;
    pub(crate) const PREFIXED: i8 = 4;
    pub(crate) const ALL_OPERATIONS: i8 = 2;
    pub(crate) const DENY: i8 = 2;
    pub(crate) const ALLOW: i8 = 3;
    pub(crate) const CLUSTER: i8 = 4;
    pub(crate) const LAST_RESOURCE_TYPE: i8 = 7;
    pub(crate) const LAST_OPERATION: i8 = 15;
}

/// What a request does to a resource. The discriminants are Kafka's `AclOperation` codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    ClusterAction = 9,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
    CreateTokens = 13,
    DescribeTokens = 14,
    TwoPhaseCommit = 15,
}

impl Operation {
    /// Whether an ACL that allows the operation `code` implicitly allows this operation too, as Read allows Describe. An ACL
    /// that denies an operation implies nothing.
    fn is_implied_by(self, code: i8) -> bool {
        let implying: &[Operation] = match self {
            Self::Describe => &[Self::Read, Self::Write, Self::Delete, Self::Alter],
            Self::DescribeConfigs => &[Self::AlterConfigs],
            _ => &[],
        };
        implying.iter().any(|operation| *operation as i8 == code)
    }
}

/// The resource on which a request's operation is authorized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    /// The cluster as the resource of an ACL check.
    Cluster,
    /// A topic, by name.
    Topic(&'a str),
    /// A group, identified by its group id.
    Group(&'a str),
    /// A transactional id.
    TransactionalId(&'a str),
    /// A delegation token, by its id.
    DelegationToken(&'a str),
    /// The owner of delegation tokens, such as `User:alice`.
    User(&'a str),
}

impl<'a> Resource<'a> {
    /// The resource's name, against which ACL patterns are matched.
    pub fn name(self) -> &'a str {
        match self {
            Self::Cluster => CLUSTER_NAME,
            Self::Topic(name)
            | Self::Group(name)
            | Self::TransactionalId(name)
            | Self::DelegationToken(name)
            | Self::User(name) => name,
        }
    }

    /// The resource's type, as Kafka's audit log spells it.
    pub fn type_name(self) -> &'static str {
        match self {
            Self::Cluster => "Cluster",
            Self::Topic(_) => "Topic",
            Self::Group(_) => "Group",
            Self::TransactionalId(_) => "TransactionalId",
            Self::DelegationToken(_) => "DelegationToken",
            Self::User(_) => "User",
        }
    }

    /// The operations that an `authorized_operations` field can list for this resource (KIP-430).
    pub fn operations(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            Self::Cluster => {
                &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite]
            }
            Self::Topic(_) => &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs],
            Self::Group(_) => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::TransactionalId(_) => &[Write, Describe, TwoPhaseCommit],
            Self::DelegationToken(_) => &[Describe],
            Self::User(_) => &[CreateTokens, DescribeTokens],
        }
    }

    fn type_code(self) -> i8 {
        match self {
            Self::Topic(_) => 2,
            Self::Group(_) => 3,
            Self::Cluster => code::CLUSTER,
            Self::TransactionalId(_) => 5,
            Self::DelegationToken(_) => 6,
            Self::User(_) => 7,
        }
    }
}
