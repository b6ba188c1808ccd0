//! Registers this incarnation of the broker with the active controller, and keeps its session alive (KIP-631).

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weir_metadata::metadata_version::has_cordoned_log_dirs;
use weir_metadata::properties::{BrokerConfig, Listener, keys};
use weir_protocol::messages::{
    BrokerHeartbeatRequest, BrokerRegistrationRequest, BrokerRegistrationRequestFeature,
    BrokerRegistrationRequestListener, ErrorCode,
};
use weir_protocol::wire::Uuid;
use weir_storage::LogDir;

use super::{Member, OwnRuntime, Phase, millis, supported_features};
use crate::cluster::link::ControllerChannel;
use crate::cluster::random_uuid;

/// The heartbeat interval while this broker waits to be unfenced or to be allowed to shut down.
const SHORT_INTERVAL: Duration = Duration::from_millis(50);
const REGISTRATION_BACKOFF: Duration = Duration::from_millis(250);

/// The data that this broker sends to the controller when it registers.
pub(crate) struct Registration {
    pub(crate) config: BrokerConfig,
    pub(crate) cluster_id: String,
    /// The broker's listeners with their advertised addresses.
    pub(crate) listeners: Vec<Listener>,
    /// The usable log directories that can hold partitions.
    pub(crate) dirs: Vec<Arc<LogDir>>,
    /// The broker epoch from the clean-shutdown markers, or -1 after an unclean shutdown.
    pub(crate) previous_broker_epoch: i64,
}

impl Registration {
    /// Registers, then sends heartbeats until the member is stopped or has lost its registration.
    pub(crate) fn run(self, member: &Member) -> Result<(), String> {
        let runtime = OwnRuntime::new()?;
        let work = async {
            let channel = member.link.channel("heartbeat");
            let epoch = self.register(member, &channel).await?;
            tracing::info!(broker_epoch = epoch, "registered with the controller");
            member.broker_epoch.store(epoch, Ordering::Release);
            member.status.send_modify(|status| status.last_heartbeat = Some(Instant::now()));
            self.send_heartbeats(member, &channel).await
        };
        member.run_until_stopped(&runtime, work).unwrap_or(Ok(()))
    }

    fn request(&self) -> BrokerRegistrationRequest {
        let listeners = self.listeners.iter().map(|listener| BrokerRegistrationRequestListener {
            name: listener.name.clone(),
            host: listener.host.clone(),
            port: listener.port,
            security_protocol: listener.security_protocol.id(),
            ..Default::default()
        });
        let features = supported_features().map(|feature| BrokerRegistrationRequestFeature {
            name: feature.name.to_owned(),
            min_supported_version: feature.min_level,
            max_supported_version: feature.max_level,
            ..Default::default()
        });
        let mut log_dirs: Vec<Uuid> = self.dirs.iter().filter_map(|dir| dir.id()).collect();
        log_dirs.sort();
        BrokerRegistrationRequest {
            broker_id: self.config.node_id(),
            cluster_id: self.cluster_id.clone(),
            incarnation_id: random_uuid(),
            listeners: listeners.collect(),
            features: features.collect(),
            rack: self.config.get(keys::BROKER_RACK),
            log_dirs,
            previous_broker_epoch: self.previous_broker_epoch,
            ..Default::default()
        }
    }

    /// Registers this broker with the controller and returns its broker epoch.
    async fn register(&self, member: &Member, channel: &ControllerChannel) -> Result<i64, String> {
        let (request, id) = (self.request(), self.config.node_id());
        let limit = millis(&self.config, keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS);
        let (began, mut logged) = (Instant::now(), HashSet::new());
        loop {
            let response = channel.call(&request, member.session_timeout / 2).await;
            let code = response.as_ref().ok().map(|it| it.error_code);
            let reason = match response.map(|it| (it.error_code, it.broker_epoch)) {
                Ok((ErrorCode::NONE, epoch)) => return Ok(epoch),
                Ok((ErrorCode::DUPLICATE_BROKER_REGISTRATION, _)) => format!(
                    "another process is registered as broker {id}. After a restart the old session expires by itself; \
                     otherwise stop it or change node.id"
                ),
                Ok((code @ ErrorCode::INVALID_REGISTRATION, _)) => {
                    return Err(format!(
                        "the controller rejected the registration with {code:?}; its log has the reason. A \
                         log directory that was copied from another broker needs a new directory.id in its \
                         meta.properties"
                    ));
                }
                Ok((code @ (ErrorCode::UNSUPPORTED_VERSION | ErrorCode::INCONSISTENT_CLUSTER_ID), _)) => {
                    return Err(format!(
                        "the controller rejected the registration with {code:?}; its log has the reason"
                    ));
                }
                Ok((code, _)) => format!("{code:?}"),
                Err(error) => error.to_string(),
            };
            if began.elapsed() >= limit {
                let (property, limit_ms) =
                    (keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS.name, limit.as_millis());
                return Err(format!("cannot register within {property}={limit_ms}: {reason}"));
            } else if logged.insert(code) {
                tracing::warn!("waiting to register: {reason}");
            }
            tokio::time::sleep(REGISTRATION_BACKOFF).await;
        }
    }

    async fn send_heartbeats(&self, member: &Member, channel: &ControllerChannel) -> Result<(), String> {
        let interval = millis(&self.config, keys::BROKER_HEARTBEAT_INTERVAL_MS);
        let mut request = BrokerHeartbeatRequest {
            broker_id: self.config.node_id(),
            broker_epoch: member.broker_epoch(),
            ..BrokerHeartbeatRequest::default()
        };
        let mut changes = member.status.subscribe();
        let (mut was_fenced, mut short_interval) = (None, SHORT_INTERVAL);
        // The time since which the controller has not acknowledged a failed log directory.
        let mut unacknowledged: Option<Instant> = None;
        loop {
            let (sent, status) = (Instant::now(), member.status());
            if status.phase == Phase::Stopped {
                // A last heartbeat would extend the session, and delay the election of other leaders.
                return Ok(());
            }
            let published_offset = member.published_offset.load(Ordering::Acquire);
            request.current_metadata_offset = status.image.last_offset().min(published_offset);
            request.want_fence = status.phase == Phase::Starting;
            request.want_shut_down = status.phase == Phase::ControlledShutdown;
            let cordoned = self.cordoned();
            let has_cordons = has_cordoned_log_dirs(status.image.features().metadata_version());
            request.cordoned_log_dirs = has_cordons.then(|| cordoned.clone());
            let phase = status.phase;
            drop(status);
            for id in self.dirs.iter().filter(|dir| !dir.is_online()).filter_map(|dir| dir.id()) {
                if !request.offline_log_dirs.contains(&id) {
                    request.offline_log_dirs.push(id);
                    unacknowledged.get_or_insert(sent);
                }
            }
            let response = channel.call(&request, member.session_timeout / 2).await;
            let mut is_waiting = true;
            let error = match response {
                Ok(response) if response.error_code == ErrorCode::NONE => {
                    unacknowledged = None;
                    is_waiting = request.want_shut_down || (response.is_fenced && !request.want_fence);
                    match (phase, was_fenced, response.is_fenced) {
                        (Phase::Running, Some(false), true) => {
                            tracing::warn!("the controller has fenced this broker")
                        }
                        (Phase::Running, Some(true), false) => {
                            tracing::info!("the controller has unfenced this broker")
                        }
                        _ => {}
                    }
                    was_fenced = Some(response.is_fenced);
                    member.status.send_modify(|status| {
                        (status.last_heartbeat, status.heartbeat_error) = (Some(Instant::now()), None);
                        status.may_shut_down |= response.should_shut_down;
                    });
                    if response.should_shut_down {
                        // Send no heartbeat once the controller allows shutdown: it would open a new broker session, whose
                        // end the next startup would have to wait for.
                        return Ok(());
                    }
                    None
                }
                Ok(response) => match response.error_code {
                    ErrorCode::STALE_BROKER_EPOCH | ErrorCode::BROKER_ID_NOT_REGISTERED => {
                        return Err(member.lose_registration());
                    }
                    code => Some(format!("{code:?}")),
                },
                Err(error) => Some(error.to_string()),
            };
            if let Some(error) = error {
                if member.status.borrow().heartbeat_error.is_none() {
                    tracing::warn!("heartbeat failed: {error}");
                }
                member.status.send_modify(|status| status.heartbeat_error = Some(error));
            }
            self.check_dirs(member, request.offline_log_dirs.len(), unacknowledged);
            let pause = if is_waiting { short_interval.min(interval) } else { interval };
            short_interval = if is_waiting { (short_interval * 5 / 4).min(interval) } else { SHORT_INTERVAL };
            // Send the next heartbeat early if the lifecycle phase or the cordoned directories change. Publishing metadata
            // that cordons a directory also wakes this wait.
            let news = async {
                changes.wait_for(|it| it.phase != phase || self.cordoned() != cordoned).await.is_ok()
            };
            if tokio::time::timeout(pause.saturating_sub(sent.elapsed()), news).await.is_ok() {
                short_interval = SHORT_INTERVAL;
            }
        }
    }

    fn cordoned(&self) -> Vec<Uuid> {
        self.dirs.iter().filter(|dir| dir.is_cordoned()).filter_map(|dir| dir.id()).collect()
    }

    /// Fails the membership if all directories have failed, or if a failure stays unacknowledged for too long. A
    /// broker without a directory is useless, and one whose failure the controller does not know of keeps leaderships
    /// that it cannot serve.
    fn check_dirs(&self, member: &Member, failed: usize, unacknowledged: Option<Instant>) {
        let limit_ms = self.config.get(keys::LOG_DIR_FAILURE_TIMEOUT_MS);
        if failed == self.dirs.len() {
            member.fail("all log directories have failed; repair or replace them".to_owned());
        } else if unacknowledged.is_some_and(|since| since.elapsed().as_millis() as i64 > limit_ms) {
            let property = keys::LOG_DIR_FAILURE_TIMEOUT_MS.name;
            member.fail(format!(
                "could not report a failed log directory to the controller within {property}={limit_ms}"
            ));
        }
    }
}
