//! Builds the group, transaction and share coordinators and connects them.

use std::sync::Arc;

use arc_swap::ArcSwap;
use weir_coordinator::transaction::TransactionConfig;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_protocol::records::Codec;

use super::config::{group_config, group_limits};
use crate::broker::{BrokerMemory, Coordinators, Replicas};
use crate::coordinators::charge::StateCharge;
use crate::coordinators::groups::{Consumers, GroupCoordinator, Groups};
use crate::coordinators::runtime::Services;
use crate::coordinators::share::ShareStates;
use crate::coordinators::transactions::{LocalMarkers, Remote, TransactionCoordinator, Transactions};
use crate::net::peer::Peers;
use crate::runtime::failure::Failure;
use crate::telemetry::Telemetry;

/// The parts of the broker that the coordinators use.
pub(super) struct Dependencies<'a> {
    pub(super) config: &'a BrokerConfig,
    pub(super) memory: &'a BrokerMemory,
    /// The connections to other brokers, which only a cluster member has.
    pub(super) peers: Option<&'a Peers>,
    pub(super) replicas: &'a Replicas,
    pub(super) image: &'a Arc<ArcSwap<MetadataImage>>,
    pub(super) telemetry: &'a Arc<Telemetry>,
    pub(super) failure: &'a Arc<Failure>,
}

/// Builds the coordinators. The state of all of them is charged to the `groups` budget.
pub(super) fn build(dependencies: Dependencies<'_>) -> Coordinators {
    let Dependencies { config, memory, peers, replicas, image, telemetry, failure } = dependencies;
    let Replicas { logs, topics, .. } = replicas;
    let budgets = &memory.budgets;
    let [group_charge, transaction_charge] =
        StateCharge::pair(&budgets.groups, &budgets.failover, &logs.shared().producer_ids);
    let services = Services {
        work: budgets.work.clone(),
        receive: budgets.receive.clone(),
        image: Arc::clone(image),
        telemetry: Arc::clone(telemetry),
        failure: Arc::clone(failure),
        skips_corrupt_batches: config.get(keys::SKIP_CORRUPT_COORDINATOR_BATCHES),
        free_memory: Arc::default(),
        codec: Codec::None,
    };
    let groups = GroupCoordinator::new(
        group_config(config, &memory.layout.load()),
        group_limits(config, budgets.groups.limit()),
        Consumers::new(config, Arc::clone(image)),
        group_charge,
        Arc::clone(topics),
        Arc::clone(telemetry),
    );
    let groups = Groups::new(groups, services.with_codec(config.get(keys::OFFSETS_TOPIC_COMPRESSION_CODEC)));
    let markers = LocalMarkers {
        topics: Arc::clone(topics),
        groups: Arc::clone(&groups),
        telemetry: Arc::clone(telemetry),
    };
    let transactions = TransactionCoordinator::new(
        transaction_config(config),
        transaction_charge,
        markers.clone(),
        peers.map(|peers| Remote::new(config, peers, &budgets.markers, &services)),
        &services,
    );
    let transactions = Transactions::new(transactions, services.clone());
    let evicting = Arc::downgrade(&transactions);
    services
        .free_memory
        .get_or_init(|| Box::new(move || evicting.upgrade().is_some_and(|it| it.evict_for_load())));
    let share_states =
        ShareStates::beside(&groups, Arc::clone(&markers.topics), config, peers, &budgets.share_calls);
    Coordinators { groups, transactions, markers, share_states }
}

fn transaction_config(properties: &BrokerConfig) -> TransactionConfig {
    TransactionConfig {
        max_timeout_ms: properties.get(keys::TRANSACTION_MAX_TIMEOUT_MS),
        id_expiration_ms: properties.get(keys::TRANSACTIONAL_ID_EXPIRATION_MS).into(),
        timeout_check_interval_ms: properties.get(keys::TRANSACTION_ABORT_INTERVAL_MS).into(),
        expiration_check_interval_ms: properties.get(keys::TRANSACTION_EXPIRATION_INTERVAL_MS).into(),
    }
}
