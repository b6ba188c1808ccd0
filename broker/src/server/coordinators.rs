//! Builds the group and transaction coordinators and connects them.

use std::sync::Arc;

use arc_swap::ArcSwap;
use weir_coordinator::transaction::TransactionConfig;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_storage::LogManager;

use super::config::{group_config, group_limits};
use crate::coordinators::charge::StateCharge;
use crate::coordinators::groups::{Consumers, GroupCoordinator, Groups};
use crate::coordinators::runtime::Services;
use crate::coordinators::transactions::{LocalMarkers, Remote, TransactionCoordinator, Transactions};
use crate::net::peer::Peers;
use crate::plan::{Layout, Memory};
use crate::replica::Topics;
use crate::runtime::failure::Failure;
use crate::telemetry::Telemetry;

/// The state of both is charged to the `groups` budget.
pub(super) fn build(
    config: &BrokerConfig,
    (layout, budgets): (&Layout, &Memory),
    peers: Option<&Peers>,
    logs: &LogManager,
    topics: &Arc<Topics>,
    image: &Arc<ArcSwap<MetadataImage>>,
    (telemetry, failure): (&Arc<Telemetry>, &Arc<Failure>),
) -> (Arc<Groups>, Arc<Transactions>, LocalMarkers) {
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
    };
    let groups = GroupCoordinator::new(
        group_config(config, layout),
        group_limits(config, budgets.groups.limit()),
        Consumers::new(config, Arc::clone(image)),
        group_charge,
        Arc::clone(topics),
        Arc::clone(telemetry),
    );
    let groups = Groups::new(groups, services.clone());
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
    (groups, transactions, markers)
}

fn transaction_config(properties: &BrokerConfig) -> TransactionConfig {
    let mut config = TransactionConfig::default();
    config.max_timeout_ms = properties.get(keys::TRANSACTION_MAX_TIMEOUT_MS);
    config.id_expiration_ms = properties.get(keys::TRANSACTIONAL_ID_EXPIRATION_MS).into();
    config.timeout_check_interval_ms = properties.get(keys::TRANSACTION_ABORT_INTERVAL_MS).into();
    config.expiration_check_interval_ms = properties.get(keys::TRANSACTION_EXPIRATION_INTERVAL_MS).into();
    config
}
