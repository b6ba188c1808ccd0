//! Features: what this server supports, and UpdateFeatures.

use std::collections::BTreeSet;

use weir_protocol::messages::{
    ErrorCode, FeatureLevelRecord, FeatureUpdateKey, UpdatableFeatureResult, UpdateFeaturesRequest,
    UpdateFeaturesResponse,
};
use weir_protocol::wire::UnknownTags;

use super::batch::Batch;
use super::{ApiError, Controller, ControllerResult};
use crate::image::MetadataImage;
use crate::metadata_version::{self, downgrade_loses_metadata};

/// A feature and the range of its levels that weir supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SupportedFeature {
    /// The feature's name in Kafka.
    pub name: &'static str,
    /// The lowest level of the feature that weir supports.
    pub min_level: i16,
    /// The highest level of the feature that weir supports.
    pub max_level: i16,
}

/// The feature whose level 1 enables the consumer group protocol (KIP-848).
pub const GROUP_VERSION: &str = "group.version";
/// The feature whose level 2 gives every transaction its own epoch (KIP-890).
pub const TRANSACTION_VERSION: &str = "transaction.version";
/// The feature whose level 1 enables share groups (KIP-932), and level 2 their dead-letter topics (KIP-1191).
pub const SHARE_VERSION: &str = "share.version";
/// The feature whose level 1 enables streams groups (KIP-1071).
pub const STREAMS_VERSION: &str = "streams.version";
/// The feature whose level 1 enables eligible leader replicas (KIP-966). It has no effect on a partition with one replica.
pub(super) const ELR_VERSION: &str = "eligible.leader.replicas.version";
/// `metadata.version` 4.0-IV1, the first whose partition records can hold eligible leader replicas.
const FIRST_LEVEL_WITH_ELR: i16 = 23;

/// The Kafka features that this server supports, with their ranges of levels. A feature is listed only if weir implements
/// it.
pub const SUPPORTED_FEATURES: &[SupportedFeature] = &[
    SupportedFeature {
        name: metadata_version::FEATURE_NAME,
        min_level: metadata_version::MINIMUM_LEVEL,
        max_level: metadata_version::MAXIMUM_LEVEL,
    },
    SupportedFeature { name: GROUP_VERSION, min_level: 0, max_level: 1 },
    SupportedFeature { name: TRANSACTION_VERSION, min_level: 0, max_level: 2 },
    SupportedFeature { name: SHARE_VERSION, min_level: 0, max_level: 2 },
    SupportedFeature { name: STREAMS_VERSION, min_level: 0, max_level: 1 },
    SupportedFeature { name: ELR_VERSION, min_level: 0, max_level: 1 },
];

/// The feature whose level 1 is a dynamic quorum (KIP-853). Its level is a control record of the quorum, so the metadata image
/// does not have it.
pub const KRAFT_VERSION: SupportedFeature =
    SupportedFeature { name: "kraft.version", min_level: 0, max_level: 1 };

fn supported(name: &str) -> Option<&'static SupportedFeature> {
    SUPPORTED_FEATURES.iter().find(|feature| feature.name == name)
}

/// Describes the finalized features that this server does not support, and how to reach supported levels;
/// `None` if it supports them all. A log with unsupported features must not be written.
pub fn unsupported_features(image: &MetadataImage) -> Option<String> {
    const TOOL: &str = "kafka-features.sh --bootstrap-server HOST:PORT";
    let level = image.features().metadata_version();
    let named = |level| metadata_version::name(level).map(|name| format!(" ({name})")).unwrap_or_default();
    let range = metadata_version::MINIMUM_LEVEL..=metadata_version::MAXIMUM_LEVEL;
    let others: Vec<(&str, i16)> = image
        .features()
        .levels()
        .iter()
        .map(|(name, level)| (name.as_str(), *level))
        .filter(|(name, level)| supported(name).is_none_or(|feature| *level > feature.max_level))
        .collect();
    let mut reasons = Vec::new();
    if !range.contains(&level) {
        let (limit, tool) = match level < *range.start() {
            true => (*range.start(), "upgrade --release-version 3.9".to_owned()),
            false => (
                *range.end(),
                format!("downgrade --metadata {}", named(*range.end()).trim_matches([' ', '(', ')'])),
            ),
        };
        reasons.push(format!(
            "{} is at level {level}{}, but this server supports {} to {}: start Kafka on this directory \
             again and change it to {limit} with {TOOL} {tool}",
            metadata_version::FEATURE_NAME,
            named(level),
            range.start(),
            range.end(),
        ));
    }
    if !others.is_empty() {
        let list: Vec<String> =
            others.iter().map(|(name, level)| format!("{name} at level {level}")).collect();
        let options: String = others.iter().map(|(name, _)| format!(" --feature {name}=0")).collect();
        reasons.push(format!(
            "features that this server does not support are enabled ({}): start Kafka on this directory \
             again and disable them with {TOOL} downgrade{options}",
            list.join(", ")
        ));
    }
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

impl Controller<'_> {
    /// Handles UpdateFeatures, applying all updates or none.
    pub fn update_features(
        &self,
        request: &UpdateFeaturesRequest,
    ) -> ControllerResult<UpdateFeaturesResponse> {
        let mut batch = Batch::new(self);
        let mut failed = None;
        let mut seen = BTreeSet::new();
        let repeated: BTreeSet<&str> = request
            .feature_updates
            .iter()
            .map(|update| update.feature.as_str())
            .filter(|name| !seen.insert(*name))
            .collect();
        let requested =
            request.feature_updates.iter().find(|it| it.feature == metadata_version::FEATURE_NAME);
        let metadata_level =
            requested.map_or(self.image.features().metadata_version(), |it| it.max_version_level);
        for update in &request.feature_updates {
            let result = if repeated.contains(update.feature.as_str()) {
                Err(ApiError::invalid_request(format!(
                    "The feature {} is given more than once.",
                    update.feature
                )))
            } else {
                self.update_feature(update, metadata_level, &mut batch)
            };
            if let Err(error) = result {
                failed = Some(error);
                break;
            }
        }
        let Some(error) = failed else {
            let result = |update: &FeatureUpdateKey| UpdatableFeatureResult {
                feature: update.feature.clone(),
                error_code: ErrorCode::NONE,
                error_message: None,
                ..Default::default()
            };
            let results = request.feature_updates.iter().map(result).collect();
            let response = UpdateFeaturesResponse { error_message: None, results, ..Default::default() };
            return batch.finish(response, request.validate_only);
        };
        // As in Kafka, the response has no per-feature results: in every version, one error covers all
        // updates.
        ControllerResult::without_records(UpdateFeaturesResponse {
            error_code: error.code,
            error_message: Some(format!(
                "The update failed for all features since the following feature had an error: {}",
                error.message
            )),
            ..Default::default()
        })
    }

    /// Validates one feature update and adds its records to `batch`. `metadata_level` is the `metadata.version` after the
    /// request.
    fn update_feature(
        &self,
        update: &FeatureUpdateKey,
        metadata_level: i16,
        batch: &mut Batch<'_>,
    ) -> Result<(), ApiError> {
        let (name, level) = (update.feature.as_str(), update.max_version_level);
        let refuse = |reason: String| {
            Err(ApiError::new(
                ErrorCode::INVALID_UPDATE_VERSION,
                format!("Invalid update version {level} for feature {name}. {reason}"),
            ))
        };
        // Version 0 of UpdateFeatures has a flag that allows downgrades, instead of an upgrade type.
        let upgrade_type = if update.allow_downgrade { 2 } else { update.upgrade_type };
        if !(1..=3).contains(&upgrade_type) {
            return refuse("The controller does not support the given upgrade type.".to_owned());
        }
        if level < 0 {
            return refuse("A feature version cannot be less than 0.".to_owned());
        }
        if name == KRAFT_VERSION.name {
            let current = self.kraft_version;
            return match level == current {
                true => Ok(()),
                false => refuse(format!(
                    "A standalone server keeps the level of its directory, which is {current}."
                )),
            };
        }
        let node_id = self.config.node_id();
        match supported(name) {
            None if level != 0 => {
                return refuse(format!("Local controller {node_id} does not support this feature."));
            }
            Some(feature) if !(feature.min_level..=feature.max_level).contains(&level) => {
                return refuse(format!(
                    "Local controller {node_id} only supports versions {}-{}",
                    feature.min_level, feature.max_level
                ));
            }
            _ => {}
        }
        let current = self.image.features().level(name);
        if level < current && upgrade_type == 1 {
            return refuse(
                "Can't downgrade the version of this feature without setting the upgrade type to either safe or unsafe \
                 downgrade."
                    .to_owned(),
            );
        }
        if level > current && upgrade_type != 1 {
            return refuse("Can't downgrade to a newer version.".to_owned());
        }
        if name == ELR_VERSION && level > 0 && metadata_level < FIRST_LEVEL_WITH_ELR {
            return refuse(format!(
                "ELRV_{level} could not be set to {level} because it depends on metadata.version level {FIRST_LEVEL_WITH_ELR}"
            ));
        }
        if name == metadata_version::FEATURE_NAME && downgrade_loses_metadata(current, level) {
            let reason = if upgrade_type == 3 {
                "Unsafe metadata downgrade is not supported in this version."
            } else {
                "Refusing to perform the requested downgrade because it might delete metadata information."
            };
            return Err(ApiError::new(
                ErrorCode::INVALID_UPDATE_VERSION,
                format!("Invalid metadata.version {level}. {reason}"),
            ));
        }
        batch.accept(vec![
            FeatureLevelRecord {
                name: name.to_owned(),
                feature_level: level,
                unknown_tags: UnknownTags::NONE,
            }
            .into(),
        ])
    }
}
