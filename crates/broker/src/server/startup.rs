//! Starts a server. Each phase consumes the result of the one before it, so their order cannot change by accident.
//!
//! Invariants: every lock is taken before a byte is read or written; a startup that is refused for what it finds leaves the
//! directories as they were; nothing is served before the metadata, the logs and the listeners' ports are known.
//!
//! A phase's fields are declared, and therefore dropped, newest first: if startup fails, the threads that write to the
//! directories end before the locks are released.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use tokio::net::TcpListener;
use weir_jvm::Supervisor;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, Listener, keys};
use weir_net::SocketBuffers;
use weir_storage::disk::Disk;
use weir_storage::{LogManager, LogManagerConfig};

use super::acceptor::accept_all;
use super::config::{self, log_manager_config, written_connections};
use super::descriptors::{Descriptors, raise_descriptor_limit};
use super::directories::{self, Identity};
use super::error::ServerError;
use super::listeners::{HeldListener, bind_listeners, start_broker_state, start_http};
use super::parts::PartBuilder;
use super::source::{MetadataSource, PendingSource, Registered};
use super::takeover::StoredState;
use super::{
    Server, background, backup, budget, combined, coordinators, cordon, declared_topics, hung_directories,
    membership, memory_limit, own_quorum, ownership, privacy, recovery, references, release, tiering, tls,
    wait_while,
};
use crate::api::table;
use crate::broker::{Broker, BrokerMemory, Lifecycle, MetadataState, Role};
use crate::cluster::quorum::NO_MEMORY;
use crate::http::HttpServer;
use crate::plan::{Layout, Memory, Work};
use crate::replica::remote;
use crate::runtime::failure::Failure;
use crate::runtime::machine;
use crate::runtime::scheduling::Watchdog;
use crate::security::authorizer::check_stored_acls;
use crate::security::sasl::Sasl;
use crate::security::tls::Tls;
use crate::telemetry::advice::SET_BUDGET;
use crate::telemetry::{Telemetry, progress};

/// The largest listen backlog that is requested from the kernel, unless the operator sets one.
const MAX_BACKLOG: i64 = 1024;
/// The longest wait, after a recovery, until the groups have forgotten the offsets of lost records.
const GROUPS_TIMEOUT: Duration = Duration::from_secs(5);

impl Server {
    /// Starts a server, and returns when it accepts connections.
    ///
    /// With `is_lowered`, the caller can start again with a larger budget from [`fit_budget`](crate::fit_budget): a member learns the
    /// size of its cluster only now. A member stops waiting for its controllers when `interrupted` completes. If its logs are open by
    /// then, the server is returned, to be stopped.
    ///
    /// # Errors
    /// Whatever keeps it from serving, with the property or file to look at.
    pub async fn start(
        config: BrokerConfig,
        is_lowered: bool,
        interrupted: impl Future<Output = ()>,
    ) -> Result<Server, ServerError> {
        Self::start_on(Disk::new(), config, is_lowered, interrupted).await
    }

    /// As [`Server::start`], with the log directories on `disk`.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub async fn start_on(
        disk: Disk,
        config: BrokerConfig,
        is_lowered: bool,
        interrupted: impl Future<Output = ()>,
    ) -> Result<Server, ServerError> {
        tokio::pin!(interrupted);
        let may_outgrow = is_lowered && config.is_cluster_member();
        let planned = Planned::new(config)?;
        let locked = planned.lock_and_bind(&disk).await?;
        let checked = match locked.read_metadata(&mut interrupted).await {
            Ok(checked) if may_outgrow && !checked.holds_replicas() => {
                Err(ServerError::LoweredBudgetTooSmall)
            }
            Err(error) if may_outgrow && error.to_string().contains(NO_MEMORY) => {
                Err(ServerError::LoweredBudgetTooSmall)
            }
            result => result,
        }?;
        let recovered = checked.register_and_recover(&mut interrupted).await?;
        let running = recovered.assemble()?.apply_metadata()?.start_tasks()?;
        running.accept_clients(&mut interrupted).await
    }
}

/// The startup phase in which memory and file descriptors have been divided. Nothing is locked or written yet.
struct Planned {
    /// The configuration, with the defaults that follow from the memory plan. Once the metadata is read, it also names the
    /// Kafka release to follow and validates dynamic TLS changes.
    config: BrokerConfig,
    static_config: BrokerConfig,
    descriptors: Descriptors,
    descriptor_limit: u64,
    budgets: Memory,
    layout: Layout,
    began: Instant,
}

/// The startup phase in which the directories are locked and the ports are bound. Only the HTTP probes are served.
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

/// The startup phase in which the metadata has been read, and the key stores and the remote store have been checked against
/// it. No partition and no clean-shutdown marker has changed.
struct Checked {
    source: MetadataSource,
    identity: Identity,
    remote: Option<remote::Opened>,
    tls: Option<Arc<Tls>>,
    locked: Locked,
}

/// The startup phase in which the broker is registered and its logs are open.
struct Recovered {
    /// Says which partitions have lost their only copy, if any have.
    lost: Option<String>,
    registered: Registered,
    cluster_id: String,
    remote: Option<remote::Opened>,
    tls: Option<Arc<Tls>>,
    locked: Locked,
}

/// The startup phase in which the broker exists, but the metadata image has not been applied to it.
struct Assembled {
    image: MetadataImage,
    idle: Idle,
}

/// The startup phase in which the broker has applied the metadata image and has its partitions.
struct Applied {
    has_scram_users: bool,
    idle: Idle,
}

/// A broker during startup, before its background tasks run, with the listeners and other resources that those tasks will
/// use.
struct Idle {
    broker: Arc<Broker>,
    probes: Vec<hung_directories::Probe>,
    source: PendingSource,
    addresses: Vec<SocketAddr>,
    held: Vec<HeldListener>,
    http: HttpServer,
}

/// The startup phase in which the broker follows the metadata and runs its background tasks, but accepts no client yet.
struct Running {
    server: Server,
    held: Vec<HeldListener>,
}

impl Planned {
    fn new(config: BrokerConfig) -> Result<Self, ServerError> {
        let began = Instant::now();
        let mut layout = budget::startup_plan(&config)?;
        let static_config = config.clone();
        let limit = machine::memory_limit();
        tracing::info!(
            budget_bytes = layout.plan.limit,
            pool_bytes = layout.pool_bytes,
            container_bytes = layout.container_bytes(),
            limit_bytes = limit.as_ref().map(|it| it.bytes),
            limit_of = limit.as_ref().map(|it| it.of),
            "memory plan; `weir plan` and /memory list its terms"
        );
        if layout.plan.limit > config.memory_budget_bytes() {
            tracing::info!(
                property = keys::MEMORY_BUDGET_BYTES.name,
                "the dynamic config of {} overrides the static value of {}; `weir config --alter --delete-config` removes it",
                layout.plan.limit,
                config.memory_budget_bytes()
            );
        }
        layout.plan.to_string().lines().for_each(|term| tracing::debug!("{term}"));
        if let Some(warning) = memory_limit::check_memory_limit(&layout) {
            tracing::warn!(property = keys::MEMORY_BUDGET_BYTES.name, "{warning}");
        }
        if !weir_storage::has_cachestat() {
            tracing::info!(
                "the cachestat system call needs Linux 6.5 and a seccomp profile that allows it; using a less exact check of \
                 the page cache"
            );
        }
        if !layout.thread_plan.has_spares() {
            tracing::warn!(
                "memory.budget.bytes leaves no spare threads, so a slow disk can stall all requests{SET_BUDGET}"
            );
        }
        if let Some(bytes) = layout.budget_for_concurrency() {
            tracing::info!(
                "the budget limits concurrency, and {} MiB would not; `weir plan` lists the limits",
                bytes >> 20
            );
        }
        let budgets = layout.memory()?;
        let connections_are_set = written_connections(&config).is_some();
        let descriptor_limit = raise_descriptor_limit();
        let descriptors = Descriptors::of(&config, &layout, descriptor_limit)?;
        descriptors.warn_if_scarce(descriptor_limit, layout.counts.connections, connections_are_set);
        layout.counts.connections = descriptors.connections;
        // Clients that all reconnect at once overrun Kafka's default listen backlog of 50 in less than a millisecond.
        let backlog = i64::try_from(layout.counts.connections).unwrap_or(MAX_BACKLOG).clamp(50, MAX_BACKLOG);
        let config = budget::with_limits(&config, &layout).with_defaults(&[
            (keys::SOCKET_LISTEN_BACKLOG_SIZE.name, backlog),
            (keys::SOCKET_BUFFERS_MAX_BYTES.name, layout.socket_buffer_bytes as i64),
        ]);
        Ok(Self { config, static_config, descriptors, descriptor_limit, budgets, layout, began })
    }

    async fn lock_and_bind(self, disk: &Disk) -> Result<Locked, ServerError> {
        let Self { config, descriptors, budgets, layout, .. } = &self;
        progress::begin("locking the log directories");
        let sasl = Sasl::new(config, budgets).await.map_err(ServerError::Sasl)?;
        let (paths, metadata_dir) = config::directories(config);
        for warning in ownership::ownership_warnings(config) {
            tracing::warn!("{warning}");
        }
        directories::refuse_doubtful_first_start(&paths, config)?;
        own_quorum::check(config)?;
        tls::check_first_start(&paths, config)?;
        let options = LogManagerConfig {
            metadata_dir,
            ..log_manager_config(config, layout, descriptors.cached_files())
        };
        let lock =
            || LogManager::lock_with_budgets(disk, &paths, &options, &budgets.producers, &budgets.segments);
        let mut logs = combined::lock_directories(config, lock).await.map_err(ServerError::LogDirs)?;
        backup::restore::adopt(disk, &paths)?;
        if let Err(error) = backup::staging::remove(&logs) {
            tracing::warn!("cannot remove the links of an interrupted backup: {error}");
        }
        logs.set_load_threads(layout.concurrency.recovery_per_dir, layout.concurrency.of(Work::Recovery));
        // Bind before a new directory is formatted, so that a startup that cannot listen leaves no directory behind.
        let (sockets, listeners) = bind_listeners(config).await?;
        let addresses = sockets.iter().filter_map(|socket| socket.local_addr().ok()).collect();
        let held: Vec<_> =
            sockets.into_iter().map(|it| HeldListener::new(it, config.is_cluster_member())).collect();
        let failure = Arc::default();
        let mut http = start_http(config, &failure).await?;
        start_broker_state(config, &mut http, &logs, budgets).await?;
        log_free_space(&logs);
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
        self.controller =
            unless(interrupted, combined::start_controller(config, &self.logs, budgets)).await?;
        progress::begin("reading the metadata log");
        let opened = MetadataSource::open(config, &self.logs, layout, budgets, &self.socket_buffers);
        let (source, identity) = unless(interrupted, opened).await?;
        let config = release::adopt(config.clone(), source.image())?;
        let configs = source.image().configs();
        let (stored, _) = config.with_dynamic(&configs.broker_default(), &configs.broker(config.node_id()));
        cordon::apply(&self.logs, &stored, source.image());
        let (tls, config) = tls::load(config, &stored, layout, budgets)?;
        references::check(&stored).map_err(ServerError::Metadata)?;
        check_stored_acls(&config, source.image()).map_err(ServerError::Unprotected)?;
        let remote =
            tiering::open(&config, &self.logs, source.image(), layout, budgets, *descriptor_limit).await?;
        self.planned.config = config;
        Ok(Checked { source, identity, remote, tls, locked: self })
    }
}

impl Checked {
    /// Whether a member's budget holds the fetched metadata and the replicas that it assigns to the member.
    fn holds_replicas(&self) -> bool {
        let Planned { config, layout, .. } = &self.locked.planned;
        StoredState::assigned(self.source.image(), config.node_id()).fits(layout)
    }

    async fn register_and_recover(
        self,
        interrupted: &mut (impl Future<Output = ()> + Unpin),
    ) -> Result<Recovered, ServerError> {
        // Variables are dropped in reverse order, so the directory locks are declared first and released last.
        let Self { locked, tls, remote, identity, source } = self;
        let Locked { listeners, logs, planned: Planned { config, budgets, .. }, .. } = &locked;
        let registering = source.register(config, logs, budgets, &identity, listeners);
        let mut registered = unless(interrupted, registering).await?;
        let removed_topics = std::mem::take(&mut registered.removed_topics);
        let replicas = registered.role.member().map(|member| member.replica_charge.lock());
        let lost = recovery::load_logs(logs, config, &registered.image, removed_topics, replicas.as_deref())?;
        drop(replicas);
        privacy::protect_partitions(config);
        Ok(Recovered { lost, registered, cluster_id: identity.cluster_id, remote, tls, locked })
    }
}

impl Recovered {
    /// Builds the broker from its parts. It has an empty image and runs no task yet.
    fn assemble(self) -> Result<Assembled, ServerError> {
        // Variables are dropped in reverse order, so the metadata source stops before the locks are released.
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
        let Self { tls, remote, cluster_id, registered, lost, .. } = self;
        let Planned { config, static_config, descriptors, budgets, layout, began, .. } = planned;
        let Registered { source, role, image, metadata_log, .. } = registered;
        let watchdog = Watchdog::start(tokio::runtime::Handle::current())
            .map_err(|error| ServerError::System { what: "cannot start the watchdog thread", error })?;
        let probes = hung_directories::start_probes(logs.dirs()).map_err(|error| ServerError::System {
            what: "cannot start the probe of a log directory",
            error,
        })?;
        let telemetry =
            Arc::new(Telemetry::new(table::advertised(role.is_member()), layout.thread_plan.cores));
        if let Some(lost) = lost {
            telemetry.problems.set("lost_records", lost);
        }
        let memory = BrokerMemory::new(layout, budgets);
        let metadata = MetadataState::new(metadata_log);
        let builder = PartBuilder {
            failure: &failure,
            config: &config,
            memory: &memory,
            role: &role,
            descriptors: &descriptors,
            telemetry: &telemetry,
        };
        let network = builder.network(&listeners, socket_buffers);
        let security = builder.security(tls, sasl, &image);
        let replicas = builder.replicas(logs, remote);
        let coordinators = coordinators::build(coordinators::Dependencies {
            config: &config,
            memory: &memory,
            peers: builder.peers(),
            replicas: &replicas,
            image: &metadata.image,
            telemetry: &telemetry,
            failure: &failure,
        });
        let broker = Arc::new(Broker {
            node: builder.node(cluster_id, static_config, began),
            config: ArcSwap::from_pointee(config),
            memory,
            network,
            security,
            role,
            coordinators,
            replicas,
            metadata,
            telemetry,
            lifecycle: Lifecycle {
                is_stopping: false.into(),
                is_draining: false.into(),
                failure,
                watchdog,
                controller_process: controller,
            },
        });
        Ok(Assembled { image, idle: Idle { broker, probes, source, addresses, held, http } })
    }
}

impl Assembled {
    /// Applies the image to the broker, which opens its partitions and adopts the dynamic configs.
    fn apply_metadata(self) -> Result<Applied, ServerError> {
        let Self { idle, image } = self;
        let broker = &idle.broker;
        super::forgotten_producers::restore(broker);
        progress::begin("applying the metadata");
        broker.follow(&MetadataImage::empty(), &image);
        // Check the config provider references again: they have just been resolved anew, perhaps long after their first
        // check, and retention has not started yet.
        references::check(&broker.config.load()).map_err(ServerError::Metadata)?;
        if broker.layout().plan.limit > broker.config.load().memory_budget_bytes() {
            // The broker started with a raised memory budget whose dynamic config was deleted or lowered meanwhile.
            broker.follow_budget(BrokerConfig::clone(&broker.config.load()));
        }
        Ok(Applied { has_scram_users: !image.security().credentials().is_empty(), idle })
    }
}

impl Applied {
    /// Starts the metadata source and the background tasks, and serves the broker's HTTP pages.
    fn start_tasks(self) -> Result<Running, ServerError> {
        let Idle { http, held, addresses, source, probes, broker } = self.idle;
        let source = source.run(&broker)?;
        let (failure, sasl) = (&broker.lifecycle.failure, &broker.security.sasl);
        let mut tasks = background::start(&broker);
        tasks.push(failure.watch("the disk monitor", hung_directories::watch(Arc::clone(&broker), probes)));
        sasl.warn_if_scram_is_unusable(self.has_scram_users, broker.role.is_member());
        tasks.push(failure.watch("the memory limit monitor", memory_limit::watch(Arc::clone(&broker))));
        tasks.extend(sasl.refreshers().map(|task| failure.watch("the OAuth key refresh", task)));
        if broker.security.tls.is_some() {
            tasks.push(failure.watch("TLS reloading", tls::watch_files(Arc::clone(&broker))));
        }
        tasks.extend(tiering::start(&broker));
        http.attach(&broker);
        if let Some(address) = http.address() {
            tracing::info!(%address, "serving /, /metrics, /memory and /health");
        }
        Ok(Running {
            server: Server { broker, tasks, http, source, addresses, has_begun_serving: false },
            held,
        })
    }
}

impl Running {
    async fn accept_clients(
        self,
        interrupted: &mut (impl Future<Output = ()> + Unpin),
    ) -> Result<Server, ServerError> {
        let Self { mut server, held } = self;
        let Server { broker, tasks, http, addresses, .. } = &mut server;
        // Release the listeners before the broker is unfenced and other brokers advertise it to their clients.
        let mut sockets = Vec::new();
        for listener in held {
            sockets.push(listener.release().await?);
        }
        if let Role::Member(member) = &broker.role {
            let watching = membership::watch(Arc::clone(broker), Arc::clone(&member.cluster));
            tasks.push(broker.lifecycle.failure.watch(membership::PART, watching));
            if unless(interrupted, membership::unfence(broker, &member.cluster)).await.is_err() {
                // Return the server even if it was not unfenced: the caller learns of a failure from `Server::failed`, and
                // closes the logs.
                return Ok(server);
            }
        }
        if !broker.role.is_member() && broker.replicas.logs.any_log(|log| log.recovered_end().is_some()) {
            // Once new records have those offsets, another crash would hide that the groups have not read them.
            let groups = &broker.coordinators.groups;
            wait_while(GROUPS_TIMEOUT, || groups.partitions_by_state().loading > 0 || groups.is_writing())
                .await;
        }
        tasks.extend(declared_topics::create(broker).await);
        for (listener, socket) in broker.network.listeners.iter().zip(&sockets) {
            tracing::info!(
                listener = listener.name,
                address = %display_address(socket),
                // Log the advertised address, because clients connect to it after bootstrapping, and a wrong one is the
                // usual reason why they cannot.
                advertised = format!("{}:{}", listener.host, listener.port),
                "listening"
            );
        }
        // The kernel already queues connections, and a client that has been served must find the broker ready.
        http.set_serving();
        for (index, socket) in sockets.into_iter().enumerate() {
            let accepting = accept_all(Arc::clone(broker), socket, index);
            tasks.push(broker.lifecycle.failure.watch("a listener", accepting));
        }
        tasks.push(super::cruise_control::start(broker, addresses.first()));
        tracing::info!("durability: {}", super::durability(&broker.config.load()));
        tracing::info!(
            cluster = broker.node.cluster_id,
            node = broker.node.id,
            log_dirs = broker.node.static_config.log_dirs().join(","),
            partitions = broker.replicas.logs.log_count(),
            milliseconds = broker.node.started.elapsed().as_millis() as u64,
            "started",
        );
        server.has_begun_serving = true;
        Ok(server)
    }
}

fn log_free_space(logs: &LogManager) {
    for dir in logs.dirs() {
        if let Ok((capacity_bytes, free_bytes)) = dir.space_bytes() {
            tracing::info!(dir = %dir.path().display(), free_bytes, capacity_bytes, "disk space");
        }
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
