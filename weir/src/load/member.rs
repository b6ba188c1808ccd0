//! A load-test client that joins a group as its only member and sends heartbeats.

use std::time::{Duration, Instant};

use weir_protocol::messages::{
    ApiKey, ErrorCode, FindCoordinatorRequest, HeartbeatRequest, JoinGroupRequest, JoinGroupRequestProtocol,
    JoinGroupResponse, SyncGroupRequest,
};

use super::LoadError;
use super::client::Client;

/// The version used for all four group requests. At this version, a member joins in one round trip.
const VERSION: i16 = 2;
/// How long the coordinator may take to load.
const LOAD_TIMEOUT: Duration = Duration::from_secs(120);
const LOADING: [ErrorCode; 3] = [
    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode::COORDINATOR_NOT_AVAILABLE,
    ErrorCode::NOT_COORDINATOR,
];

/// A client of the load generator that has joined a group and can send heartbeats to it.
pub(crate) struct Member {
    client: Client,
    heartbeat: HeartbeatRequest,
}

fn check(api: ApiKey, group: &str, code: ErrorCode) -> Result<(), LoadError> {
    if code == ErrorCode::NONE {
        return Ok(());
    }
    Err(LoadError::Refused { api, what: group.to_owned(), code, message: None })
}

impl Member {
    /// Joins `group`, in a cluster that has only one broker.
    pub(crate) async fn join(
        mut client: Client,
        group: &str,
        session_timeout_ms: i32,
    ) -> Result<Self, LoadError> {
        let find = FindCoordinatorRequest { key: group.to_owned(), ..Default::default() };
        let join = JoinGroupRequest {
            group_id: group.to_owned(),
            session_timeout_ms,
            rebalance_timeout_ms: 60_000,
            protocol_type: "weir".to_owned(),
            protocols: vec![JoinGroupRequestProtocol { name: "idle".to_owned(), ..Default::default() }],
            ..Default::default()
        };
        let began = Instant::now();
        let JoinGroupResponse { error_code, generation_id, member_id, .. } = loop {
            // The first FindCoordinator request makes the broker create `__consumer_offsets`.
            client.call(&find, VERSION).await?;
            let joined = client.call(&join, VERSION).await?;
            if !LOADING.contains(&joined.error_code) || began.elapsed() > LOAD_TIMEOUT {
                break joined;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        check(ApiKey::JoinGroup, group, error_code)?;
        let sync =
            SyncGroupRequest { group_id: join.group_id, generation_id, member_id, ..Default::default() };
        let synced = client.call(&sync, VERSION).await?;
        check(ApiKey::SyncGroup, group, synced.error_code)?;
        let SyncGroupRequest { group_id, member_id, .. } = sync;
        Ok(Member {
            client,
            heartbeat: HeartbeatRequest { group_id, generation_id, member_id, ..Default::default() },
        })
    }

    /// Sends one heartbeat. It fails if the session has expired.
    pub(crate) async fn heartbeat(&mut self) -> Result<(), LoadError> {
        let request = &self.heartbeat;
        let response = self.client.call(request, VERSION).await?;
        check(ApiKey::Heartbeat, &request.group_id, response.error_code)
    }
}
