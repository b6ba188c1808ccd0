//! Finds the memory budget that a Kafka node's state needs, by reserving memory for that state under real memory plans.

use weir_budget::{Budget as MemoryBudget, Holder};
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, Origin, keys};

use super::{Node, Report};
use crate::cluster::charge::{ImageCharge, MetadataCharge};
use crate::coordinators::transactions::eviction_threshold_bytes;
use crate::plan::{CONNECTION_BYTES, Layout, PARTITION_BYTES, PRODUCER_ID_BYTES, SEGMENT_BYTES};
use crate::server::standalone::check_fits;
use crate::server::{ServerError, plan_of};

const MIB: u64 = 1 << 20;
pub(super) const MAX_BUDGET_BYTES: u64 = 1 << 40;
const MIN_RECOMMENDED_BYTES: u64 = 64 * MIB;
/// The connections that a recommended budget has memory for; the directories do not show how many there are.
const CONNECTIONS: u64 = 2000;

/// The configured and the suggested values of `memory.budget.bytes` for the node to take over.
#[derive(Clone, Debug)]
pub struct Budget {
    /// The `memory.budget.bytes` that the node is configured with.
    pub configured_bytes: u64,
    /// The smallest memory budget, in whole MiB, that holds the node's current state, without the transactional ids that can
    /// be evicted.
    pub minimum_bytes: u64,
    /// The recommended memory budget: the smallest power of two, from 64 MiB, that holds twice the node's current state, its
    /// producers, and 2,000 connections.
    pub recommended_bytes: u64,
    /// The container memory limit, in bytes, that the recommended memory budget needs.
    pub container_bytes: u64,
}

/// What a memory plan must hold.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Demand {
    /// The state that cannot be evicted.
    Pinned,
    /// The pinned state, the producers and the idle transactional ids, so that startup evicts nothing.
    WithEvictable,
    /// All state, and headroom for growth and connections.
    WithHeadroom,
}

pub(super) struct State<'a> {
    pub(super) image: &'a MetadataImage,
    pub(super) node: &'a Node,
    pub(super) charged_segments: u64,
}

impl State<'_> {
    /// The memory that the coordinators would lease after all evictable transactional ids were evicted.
    fn pinned_coordinator_bytes(&self) -> u64 {
        let ids = self.node.evictable_id_bytes;
        self.node.coordinator_bytes.saturating_sub(ids + ids / 8)
    }

    /// Whether idle transactional ids would be evicted at startup.
    fn evicts_ids(&self, layout: &Layout) -> bool {
        layout.memory().is_ok_and(|memory| {
            let available = memory.groups.limit().saturating_sub(self.pinned_coordinator_bytes());
            self.node.evictable_id_bytes > eviction_threshold_bytes(available)
        })
    }

    /// Checks whether the node's state fits in the memory plan `layout`, and returns the reason if it does not.
    pub(super) fn check(&self, layout: &Layout, demand: Demand) -> Result<(), String> {
        let with_headroom = demand == Demand::WithHeadroom;
        let memory = layout.memory().map_err(|error| error.to_string())?;
        let charge = MetadataCharge::new(&memory.partitions, &memory.metadata);
        let mut member_charge = ImageCharge::new(&memory.metadata, &memory.controller, |_| false);
        // Only a cluster member reserves memory for its replicas in addition to the memory for the metadata. On a standalone
        // server, the memory for the metadata already includes the partitions.
        let replicas = if self.node.is_member { self.node.partitions } else { 0 };
        if !self.node.is_member {
            check_fits(layout, self.image, &charge).map_err(|error| error.to_string())?;
        } else if replicas > layout.counts.partitions {
            let (property, limit) = (keys::MAX_PARTITIONS.name, layout.counts.partitions);
            return Err(ServerError::Limit {
                what: "replicas on this broker",
                count: replicas,
                property,
                limit,
            }
            .to_string());
        } else {
            let covered =
                member_charge.cover(self.image).and_then(|()| member_charge.cover_replaced(self.image));
            covered.map_err(|error| error.to_string())?;
        }
        let segments = (&memory.segments, self.charged_segments * SEGMENT_BYTES);
        let coordinator_bytes =
            if with_headroom { self.node.coordinator_bytes } else { self.pinned_coordinator_bytes() };
        let groups = (&memory.groups, coordinator_bytes);
        let producers = (&memory.producers, self.node.producer_entries * PRODUCER_ID_BYTES);
        let headroom = [
            segments,
            groups,
            (&memory.partitions, self.node.partitions * PARTITION_BYTES),
            (&memory.metadata, self.image.memory_bytes() as u64),
            producers,
            (&memory.connections, CONNECTIONS.min(layout.counts.connections) * CONNECTION_BYTES),
        ];
        let state = [segments, groups, (&memory.partitions, replicas * crate::replica::memory::OPEN_BYTES)];
        let wanted = state.into_iter().chain(headroom.into_iter().filter(|_| with_headroom));
        let wanted = wanted.chain((demand == Demand::WithEvictable).then_some(producers));
        let leases = wanted.map(|(budget, bytes)| budget.try_lease(bytes, Holder::new("takeover", 0)));
        let _leases = leases.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
        if demand == Demand::WithEvictable && !self.keeps_ids(&memory.groups) {
            return Err("idle transactional ids would be evicted".to_owned());
        }
        Ok(())
    }

    /// Whether the transactional ids that this node coordinates stay below their threshold of eviction, once all other state
    /// has its leases.
    fn keeps_ids(&self, groups: &MemoryBudget) -> bool {
        let available = groups.attainable().saturating_sub(self.node.led_group_bytes);
        let threshold = eviction_threshold_bytes(available).max(groups.limit() / 16);
        // A broker that has filled its budget with ids stays at the threshold. The tolerance is for the error of the estimate,
        // which would otherwise raise that broker's budget at each restart.
        self.node.led_id_bytes <= threshold + threshold / 32
    }
}

/// The memory plan for the same properties with another `memory.budget.bytes`.
pub(super) fn layout(config: &BrokerConfig, budget_bytes: u64) -> Option<Layout> {
    let mut properties = config.written().clone();
    properties.insert(keys::MEMORY_BUDGET_BYTES.name, &budget_bytes.to_string(), Origin::Override);
    plan_of(&BrokerConfig::from_properties(&properties).ok()?.config).ok()
}

/// Sets the report's budget, and adds a blocker if the configured one is too small.
pub(super) fn size(config: &BrokerConfig, state: &State<'_>, report: &mut Report) {
    let fitting = |budget_bytes, demand| {
        layout(config, budget_bytes).filter(|layout| state.check(layout, demand).is_ok())
    };
    let powers = || (MIN_RECOMMENDED_BYTES.ilog2()..=MAX_BUDGET_BYTES.ilog2()).map(|power| 1_u64 << power);
    // If no memory budget fits the node's state with headroom for growth, search again without headroom: a property that
    // caps a count may rule it out, whatever the budget.
    let recommended = [Demand::WithHeadroom, Demand::Pinned]
        .into_iter()
        .find_map(|it| powers().find_map(|bytes| fitting(bytes, it)));
    report.budget = recommended.map(|recommended| {
        let (mut too_small, mut enough) = (0_u64, recommended.plan.limit / MIB);
        while enough - too_small > 1 {
            let middle = too_small.midpoint(enough);
            *(if fitting(middle * MIB, Demand::Pinned).is_some() { &mut enough } else { &mut too_small }) =
                middle;
        }
        Budget {
            configured_bytes: config.memory_budget_bytes(),
            minimum_bytes: enough * MIB,
            recommended_bytes: recommended.plan.limit,
            container_bytes: recommended.container_bytes(),
        }
    });
    let configured = plan_of(config).map_err(|error| error.to_string());
    let evicts_ids = configured.as_ref().is_ok_and(|layout| state.evicts_ids(layout));
    if let Err(reason) = configured.and_then(|layout| state.check(&layout, Demand::Pinned)) {
        let text = match &report.budget {
            Some(budget) => format!(
                "memory.budget.bytes is {} MiB, but this node needs at least {} MiB; set it to {}MiB",
                budget.configured_bytes / MIB,
                budget.minimum_bytes / MIB,
                budget.recommended_bytes / MIB
            ),
            None => reason,
        };
        report.block("budget", text);
    } else if evicts_ids {
        let text = format!(
            "idle transactional ids need about {} MiB, so the oldest will be evicted before \
             transactional.id.expiration.ms; raise memory.budget.bytes to keep them",
            state.node.evictable_id_bytes.div_ceil(MIB)
        );
        report.warn("budget", text);
    }
}
