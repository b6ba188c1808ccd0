//! A client's access to the cluster: bootstrap, metadata and control requests.
//!
//! A control request has a connection to itself while it runs, so it never waits behind a fetch or a JoinGroup, and
//! cancelling it only closes that connection. No method here retries, except where it says so.

mod activity;
mod bootstrap;
mod choice;
mod identity;
mod info;
mod list_offsets;
mod metadata;
mod retry;
mod security;

use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use weir_protocol::messages::{
    ErrorCode, FindCoordinatorRequest, MetadataRequest, MetadataRequestTopic, MetadataResponse,
};
use weir_rpc::Options;
pub(crate) use weir_rpc::{Address, Connection, Request, address_of};

pub use self::activity::{Activity, Connections, Measure, Statistics, Subject};
pub(crate) use self::bootstrap::parse_bootstrap;
use self::choice::Choice;
use self::identity::ClusterId;
pub use self::info::{BrokerInfo, ClusterInfo, PartitionInfo, TopicInfo};
pub(crate) use self::metadata::{Leadership, Metadata};
pub(crate) use self::retry::{Backoff, deadline, retry, throttle};
use crate::handling::Response;
use crate::{ClientConfig, Error, GroupProtocol, Result};

const MAX_IDLE_CONNECTIONS_PER_BROKER: usize = 2;
/// The least time between two warnings about one address.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CoordinatorKind {
    Group = 0,
    Transaction = 1,
}

#[derive(Debug, Clone)]
pub(crate) struct Cluster(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    config: ClientConfig,
    options: Options,
    activity: Arc<Activity>,
    login: Mutex<Option<Arc<weir_net::sasl::client::Login>>>,
    bootstrap: Vec<Address>,
    id: ClusterId,
    metadata: Mutex<Arc<Metadata>>,
    idle: Mutex<HashMap<Address, Vec<Connection>>>,
    choice: Mutex<Choice>,
    /// The broker addresses for which a warning was logged within the last [`WARNING_INTERVAL`].
    warned: Mutex<HashMap<Address, Instant>>,
    /// The group protocol of the Java consumer that this client replaces, if it replaces one.
    java_protocol: OnceLock<GroupProtocol>,
}

impl Cluster {
    pub(crate) fn new(config: ClientConfig) -> Result<Self> {
        config.validate()?;
        let mut options = Options::new(&config.client_id, config.control_memory);
        options.tls = security::load_tls(&config)?;
        options.keepalive = config.socket_keepalive;
        options.receive_buffer_bytes = config.receive_buffer_bytes;
        options.send_buffer_bytes = config.send_buffer_bytes;
        let login = Mutex::new(security::load_login(&config)?.map(Arc::new));
        let bootstrap = parse_bootstrap(&config.bootstrap_servers, config.security_protocol)?;
        let activity = Arc::new(Activity::new(bootstrap.clone()));
        options.observer = Some(activity.clone());
        Ok(Self(Arc::new(Inner {
            options,
            activity,
            login,
            bootstrap,
            config,
            id: ClusterId::default(),
            metadata: Mutex::default(),
            idle: Mutex::default(),
            choice: Mutex::default(),
            warned: Mutex::default(),
            java_protocol: OnceLock::new(),
        })))
    }

    /// Validates `config` and loads the list of brokers. It tries each bootstrap server once.
    pub(crate) async fn connect(config: ClientConfig) -> Result<Self> {
        let cluster = Self::new(config)?;
        cluster.refresh(&[], false).await?;
        Ok(cluster)
    }

    pub(crate) fn config(&self) -> &ClientConfig {
        &self.0.config
    }

    /// Makes [`Self::interpret`] follow Java's consumer, whose two group protocols handle some error codes differently.
    pub(crate) fn follow_java(&self, protocol: GroupProtocol) {
        self.0.java_protocol.get_or_init(|| protocol);
    }

    /// Applies this client's rules for the error codes of `response` to `error`.
    pub(crate) fn interpret(&self, response: Response, error: Error) -> Error {
        match self.0.java_protocol.get() {
            Some(protocol) => error.handled_as_in_java(response, *protocol),
            None => error,
        }
    }

    pub(crate) fn follows_java(&self) -> bool {
        self.0.java_protocol.get().is_some()
    }

    pub(crate) fn activity(&self) -> &Activity {
        &self.0.activity
    }

    /// Replaces `sasl.username` and `sasl.password` for later logins.
    pub(crate) fn set_credentials(&self, username: &str, password: &str) -> Result<()> {
        let mut config = self.0.config.clone();
        config.set("sasl.username", username)?.set("sasl.password", password)?;
        *self.0.login.lock() = security::load_login(&config)?.map(Arc::new);
        Ok(())
    }

    pub(crate) fn metadata(&self) -> Arc<Metadata> {
        self.0.metadata.lock().clone()
    }

    /// Refreshes the metadata of the brokers and of `topics`. An error that concerns one topic is returned in that topic's
    /// metadata.
    pub(crate) async fn refresh<'a>(
        &self,
        topics: impl IntoIterator<Item = &'a Arc<str>>,
        auto_create: bool,
    ) -> Result<Arc<Metadata>> {
        let topic =
            |name: &Arc<str>| MetadataRequestTopic { name: Some(name.to_string()), ..Default::default() };
        let topics = topics.into_iter().map(topic).collect();
        self.load_metadata(Some(topics), auto_create).await
    }

    /// Reloads the brokers and all topics.
    pub(crate) async fn refresh_all(&self) -> Result<Arc<Metadata>> {
        self.load_metadata(None, false).await
    }

    /// Removes topics from the cached cluster metadata, except those for which `keep` returns true.
    pub(crate) fn retain_topics(&self, keep: impl Fn(&Arc<str>) -> bool) {
        Arc::make_mut(&mut self.0.metadata.lock()).topics.retain(|name, _| keep(name));
    }

    async fn load_metadata(
        &self,
        topics: Option<Vec<MetadataRequestTopic>>,
        auto_create: bool,
    ) -> Result<Arc<Metadata>> {
        let is_complete = topics.is_none();
        let request =
            MetadataRequest { topics, allow_auto_topic_creation: auto_create, ..Default::default() };
        let mut version = 0;
        let (address, response) = self
            .call_first(|negotiated| {
                version = negotiated;
                request.clone()
            })
            .await?;
        // This check of the cluster id can fail only on a connection that was opened before the client knew its cluster.
        self.0.id.check(response.cluster_id.as_deref(), &address).inspect_err(|_| self.close_idle())?;
        if response.brokers.is_empty() {
            self.doubt_metadata();
            let message = Some("the cluster has no active broker".to_owned());
            return Err(Error::broker("loading metadata", ErrorCode::LEADER_NOT_AVAILABLE, message));
        }
        let (response, version) =
            self.ask_leader_if_replaced(&request, &address, &response).await.unwrap_or((response, version));
        let mut current = self.0.metadata.lock();
        let (updated, is_outdated) = current.updated(response, version, is_complete);
        *current = Arc::new(updated);
        if is_outdated {
            self.doubt_metadata();
        }
        self.0.activity.name_nodes(&current.brokers);
        let is_known = |address: &Address| {
            current.brokers.values().chain(&self.0.bootstrap).any(|known| known == address)
        };
        self.0.idle.lock().retain(|address, _| is_known(address));
        Ok(current.clone())
    }

    /// Nothing in a response tells whether a topic was deleted or replaced, or whether the broker has yet to learn of it. If
    /// `response` lacks a known topic, this returns the response of one of that topic's leaders, with its version. If the two
    /// disagree, a third broker decides, because the leader may be the one with old metadata.
    async fn ask_leader_if_replaced(
        &self,
        request: &MetadataRequest,
        asked: &Address,
        response: &MetadataResponse,
    ) -> Option<(MetadataResponse, i16)> {
        let known = self.metadata();
        let is_complete = request.topics.is_none();
        let leader = known.leader_of_replaced_topic(response, is_complete, asked)?;
        let second = Box::pin(self.metadata_of(leader, request)).await?;
        if known.leader_of_replaced_topic(&second.0, is_complete, asked).is_none()
            && let Some(third) = (response.brokers.iter().map(|it| address_of(&it.host, it.port)))
                .find(|it| it != asked && it != leader)
        {
            return Box::pin(self.metadata_of(&third, request)).await.or(Some(second));
        }
        Some(second)
    }

    async fn metadata_of(
        &self,
        broker: &Address,
        request: &MetadataRequest,
    ) -> Option<(MetadataResponse, i16)> {
        let mut version = 0;
        let build = |negotiated| {
            version = negotiated;
            MetadataRequest { allow_auto_topic_creation: false, ..request.clone() }
        };
        let response = self.call_within(broker, self.0.config.connect_timeout, build).await.ok()?;
        (!response.brokers.is_empty()).then_some((response, version))
    }

    /// Sends the next request for metadata or for a coordinator to another broker. Call it after an error that old metadata
    /// can cause, and before a periodic refresh.
    pub(crate) fn doubt_metadata(&self) {
        self.0.choice.lock().doubt();
    }

    /// Notes that a request to the broker got no response, so that other brokers are asked for metadata first.
    pub(crate) fn note_failure(&self, address: &Address) {
        self.0.choice.lock().note_failure(address, Instant::now());
    }

    /// Changes the cached metadata by what a Fetch or Produce response says of a new leader (KIP-951).
    pub(crate) fn amend(&self, change: impl FnOnce(&mut Metadata)) -> Arc<Metadata> {
        let mut current = self.0.metadata.lock();
        change(Arc::make_mut(&mut current));
        current.clone()
    }

    pub(crate) async fn find_coordinator(&self, kind: CoordinatorKind, key: &str) -> Result<Address> {
        let request =
            FindCoordinatorRequest { key: key.to_owned(), key_type: kind as i8, ..Default::default() };
        let response = self.call_any(|_| request.clone()).await?;
        if !response.error_code.is_ok() {
            self.doubt_metadata();
            let context = format!("finding the coordinator of {key:?}");
            return Err(Error::broker(context, response.error_code, response.error_message));
        }
        Ok(address_of(&response.host, response.port))
    }

    /// Opens a connection for the caller's own use.
    pub(crate) async fn open(&self, address: &Address) -> Result<Connection> {
        let Inner { config, options, .. } = &*self.0;
        let open = async {
            let mut connection = Connection::open(address, options).await?;
            self.log_in(&mut connection, address).await?;
            Box::pin(self.0.id.verify(&mut connection, address)).await?;
            Ok(connection)
        };
        let opened = timeout(config.connect_timeout, open).await.unwrap_or_else(|_| {
            let ms = config.connect_timeout.as_millis();
            let cause = format!(
                "no response within {ms} ms; the host may be down, or the port may not be a Kafka listener"
            );
            Err(weir_rpc::Error::connection(address, io::Error::new(io::ErrorKind::TimedOut, cause)).into())
        });
        let protocol = config.security_protocol;
        self.0.activity.record_opened(&opened, protocol.uses_tls() || protocol.uses_sasl());
        opened.inspect_err(|error| self.warn_unreachable(address, error))
    }

    /// Logs a rate-limited warning. Callers retry quietly, so only this warning distinguishes an unreachable
    /// broker from an idle one.
    fn warn_unreachable(&self, address: &Address, error: &Error) {
        self.note_failure(address);
        let mut warned = self.0.warned.lock();
        warned.retain(|_, at| at.elapsed() < WARNING_INTERVAL);
        if !error.is_retriable() || warned.contains_key(address) {
            return;
        }
        warned.insert(address.clone(), Instant::now());
        drop(warned);
        if self.0.bootstrap.contains(address) {
            tracing::warn!("{error}");
        } else {
            tracing::warn!(
                "{error}; the cluster gave this address, so check the broker and its advertised.listeners"
            );
        }
    }

    async fn log_in(&self, connection: &mut Connection, address: &Address) -> Result<()> {
        if let Some(callback) = &self.0.config.token_callback {
            return Box::pin(security::log_in_with_token(connection, address, callback)).await;
        }
        let login = self.0.login.lock().clone();
        match login {
            Some(login) => Ok(Box::pin(connection.log_in(&login)).await?),
            None => Ok(()),
        }
    }

    /// An idle connection, if it is still usable, with its SASL session renewed if that is due. After a failed renewal, a
    /// new connection reports the cause.
    pub(crate) async fn reuse(&self, mut connection: Connection, address: &Address) -> Option<Connection> {
        // A connection that was idle for too long is replaced, because a proxy or a NAT may have forgotten it without
        // closing it.
        let max_idle = self.0.config.connections_max_idle;
        let is_expired = !max_idle.is_zero() && connection.writer.used_at().elapsed() >= max_idle;
        if is_expired || !connection.reader.is_usable() {
            return None;
        }
        if connection.writer.is_renewal_due() {
            let began = std::time::Instant::now();
            let renewed = timeout(self.0.config.connect_timeout, self.log_in(&mut connection, address)).await;
            let is_ok = matches!(renewed, Ok(Ok(())));
            self.0.activity.record_outcome(
                is_ok,
                began,
                Measure::Reauthentication,
                Measure::FailedReauthentication,
            );
            return is_ok.then_some(connection);
        }
        Some(connection)
    }

    /// Sends the request that `build` makes for the negotiated version, and waits up to `request.timeout.ms`.
    pub(crate) async fn call<R: Request>(
        &self,
        address: &Address,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response> {
        self.call_within(address, self.0.config.request_timeout, build).await
    }

    pub(crate) async fn call_within<R: Request>(
        &self,
        address: &Address,
        limit: Duration,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response> {
        let mut connection = match self.take_idle(address).await {
            Some(connection) => connection,
            None => self.open(address).await?,
        };
        let response = {
            let mut call = pin!(connection.call(build));
            timeout(limit, poll_fn(|context| self.0.activity.working(|| call.as_mut().poll(context)))).await
        };
        let response = response
            .map_err(|_| Error::timeout(format!("{} to {address}", R::KEY.name()), limit, None))
            .inspect_err(|error| self.warn_unreachable(address, error))??;
        let mut idle = self.0.idle.lock();
        let idle = idle.entry(address.clone()).or_default();
        if idle.len() < MAX_IDLE_CONNECTIONS_PER_BROKER {
            idle.push(connection);
        }
        Ok(response)
    }

    /// Tries the known brokers, then the bootstrap servers, until one responds. The request may reach several.
    pub(crate) async fn call_any<R: Request>(&self, build: impl FnMut(i16) -> R) -> Result<R::Response> {
        Ok(self.call_first(build).await?.1)
    }

    /// Like [`Self::call_any`], but also returns the address of the broker that responded.
    async fn call_first<R: Request>(
        &self,
        mut build: impl FnMut(i16) -> R,
    ) -> Result<(Address, R::Response)> {
        let (mut failure, mut bootstrap_failures) = (None, Vec::new());
        for address in self.candidates() {
            match self.call(&address, &mut build).await {
                Ok(response) => {
                    self.0.choice.lock().prefer(&address);
                    return Ok((address, response));
                }
                Err(
                    error @ (Error::Usage(_) | Error::Authentication { .. } | Error::ResponseTooLarge { .. }),
                ) => return Err(error),
                Err(error) => {
                    tracing::debug!(%error, "trying another broker");
                    self.note_failure(&address);
                    bootstrap_failures.extend(self.0.bootstrap.contains(&address).then(|| error.clone()));
                    failure = Some(error);
                }
            }
        }
        if self.0.id.follow(&bootstrap_failures) {
            *self.0.metadata.lock() = Arc::default();
            self.close_idle();
        }
        Err(failure.unwrap_or(Error::Closed))
    }

    fn candidates(&self) -> Vec<Address> {
        let mut brokers: Vec<_> = self.metadata().brokers.values().cloned().collect();
        fastrand::shuffle(&mut brokers);
        self.0.choice.lock().candidates(brokers, &self.0.bootstrap, Instant::now())
    }

    pub(crate) fn close_idle(&self) {
        self.0.idle.lock().clear();
    }

    async fn take_idle(&self, address: &Address) -> Option<Connection> {
        loop {
            let idle = self.0.idle.lock().get_mut(address)?.pop()?;
            if let Some(connection) = self.reuse(idle, address).await {
                return Some(connection);
            }
        }
    }
}
