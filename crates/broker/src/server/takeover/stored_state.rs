//! The state in a node's own log directories, measured as for a takeover, so that startup chooses a budget that holds it.

use std::path::Path;

use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, tiering};
use weir_storage::{DirName, parse_dir_name};

use super::sizing::{Demand, State};
use super::{Node, Report, read_metadata, survey};
use crate::cluster::quorum;
use crate::plan::Layout;
use crate::server::coordinator_sizes::CoordinatorSizes;

/// The metadata, partitions, segments, producers and coordinator state in a node's log directories.
pub(in crate::server) struct StoredState {
    image: MetadataImage,
    node: Node,
    charged_segments: u64,
}

impl StoredState {
    /// The metadata in the log directories, if they have any that can be read. Memory grows with the cluster's metadata.
    pub(in crate::server) fn read_image(config: &BrokerConfig) -> Option<MetadataImage> {
        read_metadata(config, &mut Report::default()).map(|stored| stored.image)
    }

    /// The metadata that a cluster member has fetched, and the replicas that it assigns to that member.
    pub(in crate::server) fn assigned(image: &MetadataImage, node_id: i32) -> Self {
        let partitions = image.topics().iter().flat_map(|topic| topic.partitions());
        let partitions = partitions.filter(|it| it.replicas.contains(&node_id)).count() as u64;
        let node = Node { node_id, is_member: true, partitions, ..Node::default() };
        Self { image: image.clone(), node, charged_segments: 0 }
    }

    /// Reads the log directories, which need not exist. `image` is from [`Self::read_image`]. The error says what could not be
    /// read. `recorded` stands in for the coordinators' logs.
    pub(in crate::server) fn measure(
        config: &BrokerConfig,
        image: Option<MetadataImage>,
        recorded: Option<CoordinatorSizes>,
    ) -> Result<Self, String> {
        let mut node =
            Node { node_id: config.node_id(), is_member: config.is_cluster_member(), ..Node::default() };
        let mut report = Report::default();
        let Some(image) = image else {
            let metadata_log = Path::new(&config.metadata_log_dir()).join(format!("{}-0", quorum::TOPIC));
            if metadata_log.exists() || config.log_dirs().iter().any(|dir| has_partitions(Path::new(dir))) {
                return Err(format!("{} cannot be read", metadata_log.display()));
            }
            return Ok(Self { image: MetadataImage::empty(), node, charged_segments: 0 });
        };
        if image.topics().by_name(tiering::METADATA_TOPIC).is_some() {
            return Err("it includes remote segments".to_owned());
        }
        let charged_segments = survey::partitions(config, &image, recorded, &mut node, &mut report);
        // A directory that cannot be listed is no obstacle, because the broker cannot load its state either.
        match report.blockers.into_iter().find(|finding| finding.id == "partitions") {
            Some(finding) => Err(finding.text),
            None => Ok(Self { image, node, charged_segments }),
        }
    }

    /// Whether a broker with the memory plan `layout` can load this state.
    pub(in crate::server) fn fits(&self, layout: &Layout) -> bool {
        let state = State { image: &self.image, node: &self.node, charged_segments: self.charged_segments };
        state.check(layout, Demand::WithEvictable).is_ok()
    }

    /// Whether the plan holds the least that this node must load: a cluster member coordinates only the groups of the
    /// partitions that it leads, and idle state can be evicted.
    pub(in crate::server) fn fits_barely(&self, layout: &Layout) -> bool {
        let mut node = self.node.clone();
        if node.is_member {
            (node.coordinator_bytes, node.evictable_id_bytes) = (node.led_group_bytes, 0);
        }
        let state = State { image: &self.image, node: &node, charged_segments: self.charged_segments };
        state.check(layout, Demand::Pinned).is_ok()
    }
}

fn has_partitions(log_dir: &Path) -> bool {
    let mut entries = log_dir.read_dir().into_iter().flatten().flatten();
    entries.any(|entry| matches!(parse_dir_name(&entry.file_name().to_string_lossy()), DirName::Partition(_)))
}
