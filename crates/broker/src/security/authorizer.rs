//! Authorizes requests as Kafka's `StandardAuthorizer` does, and writes the audit log of denials.
//!
//! The first rule that applies decides:
//!
//! 1. A super user is allowed.
//! 2. Any matching denial denies, however specific the patterns are.
//! 3. Any matching permission allows. Read, Write, Delete and Alter imply Describe; AlterConfigs implies
//!    DescribeConfigs.
//! 4. A resource that no ACL matches, of any principal, follows `allow.everyone.if.no.acl.found`. Everything
//!    else is denied.
//!
//! A denied batch is skipped on the socket: it is neither buffered nor spooled.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use weir_metadata::acl::{AclIndex, Operation, Requester, Resource, Verdict};
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_net::{ConnectionState, Principal};
use weir_protocol::messages::{ApiKey, ErrorCode};

use crate::telemetry::Telemetry;

/// The tracing target of the audit log.
const AUDIT: &str = "weir::audit";
/// The maximum bytes of a client's text in one field of the audit log.
const LOGGED_BYTES: usize = 256;

/// The value of an `authorized_operations` response field that the client did not ask for.
pub(crate) const OPERATIONS_NOT_ASKED: i32 = i32::MIN;

struct Settings {
    super_users: HashSet<String>,
    allows_everyone_if_no_acl: bool,
    hasher: RandomState,
    telemetry: Arc<Telemetry>,
}

/// The ACLs of one metadata image. Their memory is charged with the image.
struct Policy {
    acls: AclIndex,
    settings: Arc<Settings>,
}

/// The broker's authorizer; empty without `authorizer.class.name`.
pub(crate) struct Authorizer(Option<ArcSwap<Policy>>);

/// Fails if `image` holds ACLs that `config` would not enforce, unless the operator has said so.
pub(crate) fn check_stored_acls(config: &BrokerConfig, image: &MetadataImage) -> Result<(), String> {
    match image.security().acls().len() {
        count @ 1.. if !config.has_authorizer() && !config.waives_authorizer() => Err(format!(
            "{count} stored ACLs would not be enforced: {}",
            weir_metadata::properties::without_authorizer()
        )),
        _ => Ok(()),
    }
}

impl Authorizer {
    /// Creates an authorizer that enforces the ACLs in the metadata `image`, if the configuration enables authorization.
    pub(crate) fn new(config: &BrokerConfig, image: &MetadataImage, telemetry: &Arc<Telemetry>) -> Self {
        let authorizer = Authorizer(config.has_authorizer().then(|| {
            let settings = Arc::new(Settings {
                super_users: config.super_users().map(str::to_owned).collect(),
                allows_everyone_if_no_acl: config.allows_everyone_if_no_acl_found(),
                hasher: RandomState::new(),
                telemetry: Arc::clone(telemetry),
            });
            ArcSwap::from_pointee(Policy { acls: image.security().acl_index().clone(), settings })
        }));
        if let Some(warning) = authorizer.unenforced_acls(image) {
            tracing::warn!(property = keys::AUTHORIZER_CLASS_NAME.name, "{warning}");
        }
        authorizer
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// A warning if `image` holds ACLs that nothing enforces.
    pub(crate) fn unenforced_acls(&self, image: &MetadataImage) -> Option<String> {
        let count = image.security().acls().len();
        (!self.is_enabled() && count > 0).then(|| {
            format!("{count} stored ACLs are NOT enforced and every client may do everything: set authorizer.class.name")
        })
    }

    /// Requests that arrive from now on are authorized by the ACLs of `image`.
    pub(crate) fn follow(&self, image: &MetadataImage) {
        if let Some(policy) = &self.0 {
            let settings = Arc::clone(&policy.load().settings);
            policy.store(Arc::new(Policy { acls: image.security().acl_index().clone(), settings }));
        }
    }

    /// Returns the permissions that the client of `connection` has under the current ACLs.
    pub(crate) fn access(&self, connection: &ConnectionState, api: ApiKey) -> Access {
        Access(self.0.as_ref().and_then(|policy| {
            let (policy, principal) = (policy.load_full(), connection.principal());
            let is_restricted = !policy.settings.super_users.contains(principal.as_str());
            is_restricted.then(|| Client { policy, principal, host: connection.peer.ip(), api })
        }))
    }

    /// A number that distinguishes the principal of `connection` from others, for state that only its creator may use.
    pub(crate) fn owner(&self, connection: &ConnectionState) -> u64 {
        self.0.as_ref().map_or(0, |policy| policy.load().settings.hasher.hash_one(connection.principal()))
    }
}

#[derive(Clone)]
struct Client {
    policy: Arc<Policy>,
    principal: Principal,
    host: IpAddr,
    api: ApiKey,
}

impl Client {
    fn requester(&self) -> Requester<'_> {
        Requester::new(self.principal.as_str(), self.host)
    }

    fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        match self.policy.acls.decide(self.requester(), operation, resource) {
            Verdict::Allowed => true,
            Verdict::NoAcls => self.policy.settings.allows_everyone_if_no_acl,
            _ => false,
        }
    }

    #[cold]
    fn audit(&self, operation: Operation, resource: Resource<'_>) {
        fn shortened(text: &str) -> &str {
            &text[..text.floor_char_boundary(LOGGED_BYTES)]
        }
        let telemetry = &self.policy.settings.telemetry;
        telemetry.metrics.denials.inc();
        if let Some(suppressed) = telemetry.audit_log.allow() {
            // The `?` format quotes and escapes the strings that a client chose before they are logged.
            tracing::info!(
                target: AUDIT,
                principal = ?shortened(self.principal.as_str()),
                host = %self.host,
                api = %self.api.name(),
                ?operation,
                resource_type = %resource.type_name(),
                resource = ?shortened(resource.name()),
                suppressed,
                "access denied"
            );
        }
    }
}

/// The permissions of one client, from a snapshot of the ACLs. The same check always gets the same result, so a response can
/// be encoded twice. Drop it before a long wait. It holds no snapshot for a super user, or without an authorizer.
#[derive(Clone)]
#[must_use]
pub(crate) struct Access(Option<Client>);

impl Access {
    /// Whether every authorization check passes for this client.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.0.is_none()
    }

    /// Authorizes an operation that the client asked for. A denial is audited, and returns Kafka's authorization error code
    /// for that type of resource.
    pub(crate) fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ErrorCode> {
        let Some(client) = self.0.as_ref().filter(|client| !client.allows(operation, resource)) else {
            return Ok(());
        };
        client.audit(operation, resource);
        Err(denial_code(resource))
    }

    /// Authorizes like [`Access::check`], but does not write a denial to the audit log. Use it to filter lists, to try the
    /// first of two alternative permissions, and while encoding a response.
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.0.as_ref().is_none_or(|client| client.allows(operation, resource))
    }

    /// Writes each denied resource among `resources` to the audit log once. This is for responses whose encoder checks
    /// access with [`Access::allows`], which logs nothing.
    pub(crate) async fn audit<'a>(
        &self,
        operation: Operation,
        resources: impl Iterator<Item = Resource<'a>>,
    ) {
        if self.is_unrestricted() {
            return;
        }
        for resource in resources {
            let _ = self.check(operation, resource);
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Whether the client may do `operation` on at least one topic.
    pub(crate) fn allows_on_some_topic(&self, operation: Operation) -> bool {
        // Like Kafka, first authorize a topic with the literal name `hardcode`. That check decides the result if
        // `allow.everyone.if.no.acl.found` is set.
        self.0.as_ref().is_none_or(|client| {
            client.allows(operation, Resource::Topic("hardcode"))
                || client.policy.acls.allows_on_some_topic(client.requester(), operation)
        })
    }

    /// The `authorized_operations` field of `resource`: operation codes as bits. A client that may not describe the cluster
    /// learns nothing about it.
    pub(crate) fn operations(&self, resource: Resource<'_>, is_asked: bool) -> i32 {
        if !is_asked {
            return OPERATIONS_NOT_ASKED;
        }
        if resource == Resource::Cluster && !self.allows(Operation::Describe, resource) {
            return 0;
        }
        let allowed = resource.operations().iter().filter(|operation| self.allows(**operation, resource));
        allowed.fold(0, |bits, operation| bits | 1 << *operation as i32)
    }
}

/// Kafka's error for a denied operation on `resource`.
pub(crate) fn denial_code(resource: Resource<'_>) -> ErrorCode {
    match resource {
        Resource::Topic(_) => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        Resource::Group(_) => ErrorCode::GROUP_AUTHORIZATION_FAILED,
        Resource::DelegationToken(_) | Resource::User(_) => ErrorCode::DELEGATION_TOKEN_AUTHORIZATION_FAILED,
        Resource::TransactionalId(_) => ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        _ => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
    }
}

/// Kafka's message for an error of [`Access::check`].
pub(crate) fn denial_message(code: ErrorCode) -> Option<String> {
    let resource = match code {
        ErrorCode::TOPIC_AUTHORIZATION_FAILED => "Topic",
        ErrorCode::GROUP_AUTHORIZATION_FAILED => "Group",
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED => "Cluster",
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED => "Transactional Id",
        _ => return None,
    };
    Some(format!("{resource} authorization failed."))
}
