//! Starts a server. Each phase consumes the result of the one before it, so their order cannot change by accident.
//!
//! Invariants: every lock is taken before a byte is read or written; a startup that is refused for what it finds leaves the
//! directories as they were; nothing is served before the metadata, the logs and the listeners' ports are known.
//!
//! A phase's fields are declared, and therefore dropped, newest first: if startup fails, the threads that write to the
//! directories end before the locks are released.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

use arc_swap::ArcSwap;
use tokio::net::TcpListener;
use weir_budget::{CHUNK_BYTES, ChunkPool};
use weir_jvm::Supervisor;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, Listener, keys};
use weir_net::{SocketBuffers, WINDOW_BYTES};
use weir_storage::disk::Disk;
use weir_storage::{LogManager, LogManagerConfig};

use super::acceptor::accept_all;
use super::config::{self, connection_limits, log_manager_config, written_connections};
use super::descriptors::{Descriptors, raise_descriptor_limit};
use super::directories::{self, Identity};
use super::error::ServerError;
use super::listeners::{HeldListener, bind_listeners, start_http};
use super::source::{MetadataSource, Registered};
use super::{
    Server, background, budget, combined, coordinators, cordon, hung_directories, membership, own_quorum,
    recovery, references, release, tiering, tls,
};
use crate::api::table;
use crate::broker::{AdvertisedListener, Broker, Role};
use crate::coordinators::share::ShareStates;
use crate::http::HttpServer;
use crate::net::registry::Registry;
use crate::plan::{Layout, Memory};
use crate::replica::Topics;
use crate::replica::append::Appender;
use crate::replica::disk::Disks;
use crate::replica::fetch_sessions::FetchSessions;
use crate::replica::lookup::TimestampLookups;
use crate::replica::remote::{self, RemoteLogManager};
use crate::replica::share::ShareSessions;
use crate::replica::throttle::ReplicationThrottles;
use crate::runtime::failure::Failure;
use crate::runtime::machine;
use crate::runtime::scheduling::Watchdog;
use crate::security::authorizer::Authorizer;
use crate::security::quotas::Quotas;
use crate::security::sasl::Sasl;
use crate::security::tls::Tls;
use crate::telemetry::Telemetry;

/// The largest listen backlog that is requested from the kernel, unless the operator sets one.
const MAX_BACKLOG: i64 = 1024;

impl Server {
    /// Starts a server: returns when it accepts connections.
    ///
    /// # Errors
    /// Whatever keeps it from serving, with the property or file to look at.
    pub async fn start(config: BrokerConfig) -> Result<Server, ServerError> {
        Self::start_unless(config, std::future::pending()).await
    }

    /// As [`Server::start`], but a cluster member stops waiting for its controllers when `interrupted` completes. If its
    /// logs are open by then, the server is returned, to be stopped.
    ///
    /// # Errors
    /// As [`Server::start`], and [`ServerError::Interrupted`].
    pub async fn start_unless(
        config: BrokerConfig,
        interrupted: impl Future<Output = ()>,
    ) -> Result<Server, ServerError> {
        tokio::pin!(interrupted);
        let planned = Planned::new(config)?;
        let locked = planned.lock_and_bind().await?;
        let checked = locked.read_metadata(&mut interrupted).await?;
        let recovered = checked.register_and_recover(&mut interrupted).await?;
        let running = recovered.run()?;
        running.accept_clients(&mut interrupted).await
    }
}

/// Memory and file descriptors are divided. Nothing is locked or written yet.
struct Planned {
    /// The configuration, with the defaults that follow from the plan. Reading the metadata adds the Kafka release and the
    /// check of TLS changes.
    config: BrokerConfig,
    static_config: BrokerConfig,
    descriptors: Descriptors,
    descriptor_limit: u64,
    budgets: Memory,
    layout: Layout,
    began: Instant,
}

/// The directories are locked and the ports are bound. Only the HTTP probes are served.
struct Locked {
    /// The controller process of a combined node, set once the metadata is read.
    controller: Option<Supervisor>,
    socket_buffers: Arc<SocketBuffers>,
    http: HttpServer,
    failure: Arc<Failure>,
    held: Vec<HeldListener>,
    addresses: Vec<SocketAddr>,
    /// The listeners with their advertised addresses.
    listeners: Vec<Listener>,
    logs: LogManager,
    sasl: Sasl,
    planned: Planned,
}

/// The metadata is read, and the key stores and the remote store are checked against it. No partition and no
/// clean-shutdown marker has changed.
struct Checked {
    source: MetadataSource,
    identity: Identity,
    remote: Option<remote::Opened>,
    tls: Option<Arc<Tls>>,
    locked: Locked,
}

/// The broker is registered and its logs are open.
struct Recovered {
    registered: Registered,
    cluster_id: String,
    remote: Option<remote::Opened>,
    tls: Option<Arc<Tls>>,
    locked: Locked,
}

/// The broker follows the metadata and runs its background tasks, but accepts no client yet.
struct Running {
    server: Server,
    held: Vec<HeldListener>,
}

impl Planned {
    fn new(config: BrokerConfig) -> Result<Self, ServerError> {
        let began = Instant::now();
        let mut layout = budget::startup_plan(&config)?;
        let static_config = config.clone();
        tracing::info!(
            budget_bytes = layout.plan.limit,
            pool_bytes = layout.pool_bytes,
            "memory plan; `weir plan` and /memory list its terms"
        );
        tracing::debug!("terms of the plan:\n{}", layout.plan);
        warn_of_too_large_a_budget(config.memory_budget_bytes());
        if !layout.thread_plan.has_spares() {
            tracing::warn!(
                "memory.budget.bytes leaves no spare threads, so a slow disk can stall all requests"
            );
        }
        let budgets = layout.memory()?;
        let connections_are_set = written_connections(&config).is_some();
        let descriptor_limit = raise_descriptor_limit();
        let descriptors = Descriptors::share(
            descriptor_limit.saturating_sub(
                tiering::descriptors(&config, descriptor_limit)
                    + membership::descriptors(&config, descriptor_limit),
            ),
            layout.counts.connections,
            connections_are_set,
        )?;
        layout.counts.connections = descriptors.connections;
        // Clients that all come back at once overrun Kafka's default of 50 in less than a millisecond.
        let backlog = i64::try_from(layout.counts.connections).unwrap_or(MAX_BACKLOG).clamp(50, MAX_BACKLOG);
        let config = budget::with_limits(&config, &layout).with_defaults(&[
            (keys::SOCKET_LISTEN_BACKLOG_SIZE.name, backlog),
            (keys::SOCKET_BUFFERS_MAX_BYTES.name, layout.socket_buffer_bytes as i64),
        ]);
        Ok(Self { config, static_config, descriptors, descriptor_limit, budgets, layout, began })
    }

    async fn lock_and_bind(self) -> Result<Locked, ServerError> {
        let Self { config, descriptors, budgets, layout, .. } = &self;
        let sasl = Sasl::new(config, budgets).await.map_err(ServerError::Sasl)?;
        let (paths, metadata_dir) = config::directories(config);
        directories::refuse_doubtful_first_start(&paths, config)?;
        own_quorum::check(config)?;
        tls::check_first_start(&paths, config)?;
        let options = LogManagerConfig { metadata_dir, ..log_manager_config(config, layout, descriptors) };
        let lock = || {
            LogManager::lock_with_budgets(
                &Disk::new(),
                &paths,
                &options,
                &budgets.producers,
                &budgets.segments,
            )
        };
        let logs = combined::lock_directories(config, lock).await.map_err(ServerError::LogDirs)?;
        // Bind before a new directory is formatted, so that a startup that cannot listen leaves no directory behind.
        let (sockets, listeners) = bind_listeners(config).await?;
        let addresses = sockets.iter().filter_map(|socket| socket.local_addr().ok()).collect();
        let held: Vec<_> =
            sockets.into_iter().map(|it| HeldListener::new(it, config.is_cluster_member())).collect();
        let failure = Arc::default();
        let http = start_http(config, &failure).await?;
        recovery::check_segments(&logs, config)?;
        let socket_buffers = SocketBuffers::new(
            layout.socket_buffer_bytes,
            config.get(keys::SOCKET_RECEIVE_BUFFER_BYTES),
            config.get(keys::SOCKET_SEND_BUFFER_BYTES),
        );
        Ok(Locked {
            controller: None,
            socket_buffers,
            http,
            failure,
            held,
            addresses,
            listeners,
            logs,
            sasl,
            planned: self,
        })
    }
}

impl Locked {
    async fn read_metadata(
        mut self,
        interrupted: &mut (impl Future<Output = ()> + Unpin),
    ) -> Result<Checked, ServerError> {
        let Planned { config, descriptor_limit, budgets, layout, .. } = &self.planned;
        self.controller = unless(interrupted, combined::start_controller(config, &self.logs)).await?;
        let opened = MetadataSource::open(config, &self.logs, layout, budgets, &self.socket_buffers);
        let (source, identity) = unless(interrupted, opened).await?;
        let config = release::adopt(config.clone(), source.image())?;
        let configs = source.image().configs();
        let (stored, _) = config.with_dynamic(&configs.broker_default(), &configs.broker(config.node_id()));
        cordon::apply(&self.logs, &stored, source.image());
        let (tls, config) = tls::load(config, &stored, layout, budgets)?;
        references::check(&stored).map_err(ServerError::Metadata)?;
        let remote = tiering::open(&config, &self.logs, source.image(), budgets, *descriptor_limit).await?;
        self.planned.config = config;
        Ok(Checked { source, identity, remote, tls, locked: self })
    }
}

impl Checked {
    async fn register_and_recover(
        self,
        interrupted: &mut (impl Future<Output = ()> + Unpin),
    ) -> Result<Recovered, ServerError> {
        // Variables are dropped in reverse order, so the locks come first.
        let Self { locked, tls, remote, identity, source } = self;
        let Locked { listeners, logs, planned: Planned { config, budgets, .. }, .. } = &locked;
        let registering = source.register(config, logs, budgets, &identity, listeners);
        let mut registered = unless(interrupted, registering).await?;
        let removed_topics = std::mem::take(&mut registered.removed_topics);
        let replicas = registered.role.member().map(|member| member.replica_charge.lock());
        recovery::load_logs(logs, config, &registered.image, removed_topics, replicas.as_deref())?;
        drop(replicas);
        Ok(Recovered { registered, cluster_id: identity.cluster_id, remote, tls, locked })
    }
}

impl Recovered {
    /// Builds the broker, applies the image to it, and starts the metadata source and the background tasks.
    fn run(self) -> Result<Running, ServerError> {
        // Variables are dropped in reverse order, so the source goes first here too.
        let Locked {
            socket_buffers,
            http,
            failure,
            held,
            addresses,
            listeners,
            logs,
            sasl,
            planned,
            controller,
        } = self.locked;
        let Self { tls, remote, cluster_id, registered, .. } = self;
        let Planned { config, static_config, descriptors, budgets, layout, began, .. } = planned;
        let Registered { source, role, image, metadata_log, .. } = registered;
        let registry = Registry::new(connection_limits(&config, &layout), &budgets.connections);
        let watchdog = Watchdog::start(tokio::runtime::Handle::current())
            .map_err(|error| ServerError::System { what: "cannot start the watchdog thread", error })?;
        let probes = hung_directories::start_probes(logs.dirs()).map_err(|error| ServerError::System {
            what: "cannot start the probe of a log directory",
            error,
        })?;
        let telemetry = Arc::new(Telemetry::new(table::advertised(role.is_member())));
        let topics = Arc::new(Topics::default());
        let published = Arc::new(ArcSwap::from_pointee(MetadataImage::empty()));
        let pool = ChunkPool::cached(CHUNK_BYTES, &budgets.pool, &budgets.cache);
        let window_pool = ChunkPool::cached(WINDOW_BYTES, &budgets.pool, &budgets.cache);
        let peers = role.member().map(|member| member.cluster.peers.clone());
        let (groups, transactions, markers) = coordinators::build(
            &config,
            (&layout, &budgets),
            peers.as_ref(),
            &logs,
            &topics,
            &published,
            (&telemetry, &failure),
        );
        let broker = Arc::new(Broker {
            controller_process: controller,
            to_assign: parking_lot::Mutex::default(),
            registry,
            disks: Disks::new(logs.dirs(), layout.thread_plan.inline, layout.thread_plan.blocking),
            socket_buffers,
            authorizer: Authorizer::new(&config, &image, &telemetry),
            quotas: Quotas::new(&config, &budgets.sessions, &telemetry),
            throttles: ReplicationThrottles::new(&config, &budgets.metadata),
            _watchdog: watchdog,
            fetch_sessions: FetchSessions::new(
                config.get(keys::MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS).max(0) as usize,
                layout.counts.session_partitions as usize,
                &budgets.sessions,
            ),
            share_states: ShareStates::beside(&groups, &config, peers.as_ref(), &budgets.share_calls),
            share_sessions: ShareSessions::new(
                config.get(keys::GROUP_SHARE_MAX_SHARE_SESSIONS).max(0) as usize,
                &budgets.shares,
                &telemetry,
            ),
            share_leaders: Default::default(),
            token_key: crate::security::tokens::key(&config),
            groups,
            transactions,
            markers,
            appender: Appender::new(
                &config,
                &budgets,
                pool.clone(),
                Arc::clone(&telemetry),
                Arc::clone(logs.shared()),
                descriptors.spools,
            ),
            cleaner: Default::default(),
            sasl,
            lookups: TimestampLookups::new(&budgets.receive),
            remote: remote.and_then(|opened| {
                RemoteLogManager::new(
                    &config,
                    opened,
                    &budgets,
                    Arc::clone(&topics),
                    Arc::clone(&telemetry),
                    peers,
                )
            }),
            socket_request_max_bytes: config.get(keys::SOCKET_REQUEST_MAX_BYTES),
            fetch_max_bytes: config.get(keys::FETCH_MAX_BYTES),
            cluster_id,
            node_id: config.node_id(),
            rack: config.get(keys::BROKER_RACK),
            listeners: listeners
                .iter()
                .map(|l| AdvertisedListener {
                    name: l.name.clone(),
                    host: l.host.clone(),
                    port: l.port,
                    protocol: l.security_protocol,
                })
                .collect(),
            config: ArcSwap::from_pointee(config),
            static_config,
            layout: ArcSwap::from_pointee(layout),
            connection_descriptors: descriptors.for_connections,
            budgets,
            pool,
            window_pool,
            tls,
            topics,
            logs,
            metadata_log,
            telemetry,
            image: published,
            apis: table::advertised(role.is_member()).collect(),
            role,
            image_changes: AtomicU64::new(0),
            following: parking_lot::Mutex::default(),
            lacks_logs: AtomicBool::new(false),
            random: AtomicU64::new(uuid::Uuid::new_v4().as_u64_pair().0),
            started: began,
            rounds: parking_lot::RwLock::default(),
            failure,
        });
        broker.follow(&MetadataImage::empty(), &image);
        // The references were read again, perhaps long after the first check. Retention has not started yet.
        references::check(&broker.config.load()).map_err(ServerError::Metadata)?;
        if broker.layout().plan.limit > broker.config.load().memory_budget_bytes() {
            // The dynamic value that the broker started with was deleted or lowered meanwhile.
            broker.follow_budget(BrokerConfig::clone(&broker.config.load()));
        }
        let has_users = !image.security().credentials().is_empty();
        drop(image);
        let source = source.run(&broker)?;
        let mut tasks = background::start(&broker);
        tasks.push(
            broker.failure.watch("the disk monitor", hung_directories::watch(Arc::clone(&broker), probes)),
        );
        broker.sasl.review(has_users);
        tasks
            .extend(broker.sasl.refreshers().map(|task| broker.failure.watch("the OAuth key refresh", task)));
        if let Some(tls) = broker.tls.clone() {
            tasks.push(broker.failure.watch("TLS reloading", tls::watch_files(Arc::clone(&broker), tls)));
        }
        tasks.extend(tiering::start(&broker));
        http.attach(&broker);
        if let Some(address) = http.address() {
            tracing::info!(%address, "serving /, /metrics, /memory and /health");
        }
        Ok(Running { server: Server { broker, tasks, http, source, addresses }, held })
    }
}

impl Running {
    async fn accept_clients(
        self,
        interrupted: &mut (impl Future<Output = ()> + Unpin),
    ) -> Result<Server, ServerError> {
        let Self { mut server, held } = self;
        let Server { broker, tasks, http, .. } = &mut server;
        // Release the listeners before the broker is unfenced and other brokers advertise it to their clients.
        let mut sockets = Vec::new();
        for listener in held {
            sockets.push(listener.release().await?);
        }
        if let Role::Member(member) = &broker.role {
            let watching = membership::watch(Arc::clone(broker), Arc::clone(&member.cluster));
            tasks.push(broker.failure.watch(membership::PART, watching));
            if unless(interrupted, membership::unfence(broker, &member.cluster)).await.is_err() {
                // The caller learns of a failure from `failed`, and closes the logs.
                return Ok(server);
            }
        }
        for (index, socket) in sockets.into_iter().enumerate() {
            let listener = &broker.listeners[index];
            tracing::info!(
                listener = listener.name,
                address = %display_address(&socket),
                // Clients connect here after bootstrapping; a wrong address is the usual reason why that fails.
                advertised = format!("{}:{}", listener.host, listener.port),
                "listening"
            );
            let accepting = accept_all(Arc::clone(broker), socket, index);
            tasks.push(broker.failure.watch("a listener", accepting));
        }
        http.set_serving();
        tracing::info!(
            cluster = broker.cluster_id,
            node = broker.node_id,
            log_dirs = broker.static_config.log_dirs().join(","),
            partitions = broker.logs.log_count(),
            milliseconds = broker.started.elapsed().as_millis() as u64,
            "started",
        );
        Ok(server)
    }
}

/// Warns if the process would be killed before it reaches its budget.
fn warn_of_too_large_a_budget(budget_bytes: u64) {
    if let Some(limit) = machine::memory_limit().filter(|limit| limit.bytes < budget_bytes) {
        tracing::warn!(
            property = keys::MEMORY_BUDGET_BYTES.name,
            budget_bytes,
            limit_bytes = limit.bytes,
            "the memory budget exceeds the memory of {}, so the OOM killer may stop this process; lower \
             memory.budget.bytes",
            limit.of
        );
    }
}

/// Runs `work` unless `interrupted` completes while it waits.
async fn unless<T>(
    interrupted: &mut (impl Future<Output = ()> + Unpin),
    work: impl Future<Output = Result<T, ServerError>>,
) -> Result<T, ServerError> {
    tokio::select! {
        biased;
        done = work => done,
        () = interrupted => Err(ServerError::Interrupted),
    }
}

fn display_address(socket: &TcpListener) -> String {
    socket.local_addr().map_or_else(|error| error.to_string(), |address| address.to_string())
}
