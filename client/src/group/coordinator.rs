//! Sends requests to a group's coordinator, and finds it again when it moves.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::cluster::{Address, Cluster, CoordinatorKind, Request};
use crate::handling::Response;
use crate::{Error, ErrorCode, Result};

#[derive(Debug)]
pub(super) struct Coordinator {
    pub(super) cluster: Cluster,
    pub(super) group_id: String,
    address: watch::Sender<Option<Address>>,
    failure: Mutex<Option<Error>>,
}

impl Coordinator {
    pub(super) fn new(cluster: &Cluster, group_id: &str) -> Self {
        Self {
            cluster: cluster.clone(),
            group_id: group_id.to_owned(),
            address: watch::Sender::default(),
            failure: Mutex::default(),
        }
    }

    /// The reason why the latest request to the group coordinator got no response.
    pub(super) fn failure(&self) -> Option<Error> {
        self.failure.lock().clone()
    }

    pub(super) async fn address(&self) -> Result<Address> {
        if let Some(address) = self.address.borrow().clone() {
            return Ok(address);
        }
        let address = self.cluster.find_coordinator(CoordinatorKind::Group, &self.group_id).await?;
        tracing::debug!(group = ?self.group_id, ?address, "found the coordinator");
        self.address.send_replace(Some(address.clone()));
        Ok(address)
    }

    pub(super) fn is_known(&self) -> bool {
        self.address.borrow().is_some()
    }

    /// Forgets the coordinator's address, so that the next request looks it up again, at another broker.
    pub(super) fn forget(&self) {
        self.cluster.doubt_metadata();
        self.address.send_replace(None);
    }

    /// Sends one request to the group's coordinator without retrying, which takes up to `request.timeout.ms`.
    pub(super) async fn call<R: Request>(&self, build: impl FnOnce(i16) -> R) -> Result<R::Response> {
        self.call_within(self.cluster.config().request_timeout, build).await
    }

    pub(super) async fn call_within<R: Request>(
        &self,
        limit: Duration,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response> {
        let address = self.address().await.inspect_err(|error| *self.failure.lock() = Some(error.clone()))?;
        let mut current = self.address.subscribe();
        // Abandon the request if the coordinator is replaced. Heartbeats notice a hanging coordinator long before a
        // JoinGroup or an OffsetCommit would time out.
        let replaced = async {
            drop(
                current.wait_for(|current| current.as_ref().is_some_and(|current| *current != address)).await,
            );
        };
        tokio::select! {
            biased;
            result = self.cluster.call_within(&address, limit, build) => {
                *self.failure.lock() = result.as_ref().err().cloned();
                result.inspect_err(|_| self.forget())
            }
            () = replaced => {
                Err(Error::broker(format!("{} to {address}", R::KEY.name()), ErrorCode::NOT_COORDINATOR, None))
            }
        }
    }

    /// Turns a response's error code into a result. `action` is a verb such as "joining", which the error message puts
    /// before the group's name.
    pub(super) fn check(&self, code: ErrorCode, action: &str, message: Option<String>) -> Result<()> {
        if code.is_ok() {
            return Ok(());
        }
        if matches!(
            code,
            ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE | ErrorCode::REQUEST_TIMED_OUT
        ) {
            self.forget();
        }
        let message = message.or_else(|| hint(code).map(str::to_owned));
        Err(Error::broker(format!("{action} group {:?}", self.group_id), code, message))
    }

    /// Like [`Self::check`], for a response whose error codes Java's consumer handles in its own way.
    pub(super) fn check_in(
        &self,
        response: Response,
        code: ErrorCode,
        action: &str,
        message: Option<String>,
    ) -> Result<()> {
        self.check(code, action, message).map_err(|error| self.cluster.interpret(response, error))
    }
}

fn hint(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::INCONSISTENT_GROUP_PROTOCOL => {
            "partition.assignment.strategy must name an assignor that all members have"
        }
        ErrorCode::INVALID_SESSION_TIMEOUT => {
            "session.timeout.ms must be within the broker's group.min.session.timeout.ms and group.max.session.timeout.ms"
        }
        ErrorCode::FENCED_INSTANCE_ID => "another consumer joined with the same group.instance.id",
        _ => return None,
    })
}
