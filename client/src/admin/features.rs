//! Describes and changes the cluster's feature levels (KIP-584).

use std::ops::RangeInclusive;

use weir_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, FeatureUpdateKey, UpdateFeaturesRequest,
};
use weir_protocol::wire::{DecodeError, EncodeError, Reader, Sink};

use super::{Admin, check};
use crate::Result;
use crate::cluster::Request;

/// A feature that a broker supports.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Feature {
    /// The feature's name, such as `group.version`.
    pub name: String,
    /// The range of this feature's levels that the broker supports.
    pub supported: RangeInclusive<i16>,
    /// The finalized level, or 0 if the feature is disabled.
    pub level: i16,
}

/// An ApiVersions request, in a version whose response also lists the features whose lowest supported level is 0.
struct FeaturesRequest;

impl Request for FeaturesRequest {
    type Response = ApiVersionsResponse;
    const KEY: ApiKey = ApiKey::ApiVersions;
    const CLIENT_VERSIONS: RangeInclusive<i16> = 3..=4;

    fn write(&self, out: &mut dyn Sink, version: i16) -> Result<(), EncodeError> {
        let request = ApiVersionsRequest {
            client_software_name: "weir".to_owned(),
            client_software_version: env!("CARGO_PKG_VERSION").to_owned(),
            ..Default::default()
        };
        request.encode(out, version)
    }

    fn read(reader: &mut Reader<'_>, version: i16) -> Result<ApiVersionsResponse, DecodeError> {
        ApiVersionsResponse::decode(reader, version)
    }
}

impl Admin {
    /// The features of one broker, ordered by name.
    pub async fn describe_features(&self) -> Result<Vec<Feature>> {
        const OPERATION: &str = "describing features";
        let response = self.retry(OPERATION, || self.cluster.call_any(|_| FeaturesRequest)).await?;
        check(OPERATION, response.error_code, None)?;
        let mut features: Vec<Feature> = (response.supported_features.iter())
            .map(|feature| Feature {
                name: feature.name.clone(),
                supported: feature.min_version..=feature.max_version,
                level: (response.finalized_features.iter().find(|it| it.name == feature.name))
                    .map_or(0, |it| it.max_version_level),
            })
            .collect();
        features.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(features)
    }

    /// Raises features to the given levels. Needs Kafka 3.3 or newer.
    pub async fn upgrade_features(&self, levels: &[(String, i16)]) -> Result<()> {
        self.update_features(levels, 1).await
    }

    /// Lowers features to the given levels, unless that would lose metadata. Level 0 disables a feature.
    pub async fn downgrade_features(&self, levels: &[(String, i16)]) -> Result<()> {
        self.update_features(levels, 2).await
    }

    async fn update_features(&self, levels: &[(String, i16)], upgrade_type: i8) -> Result<()> {
        const OPERATION: &str = "updating features";
        let update = |(name, level): &(String, i16)| FeatureUpdateKey {
            feature: name.clone(),
            max_version_level: *level,
            upgrade_type,
            ..Default::default()
        };
        let request = |_| UpdateFeaturesRequest {
            feature_updates: levels.iter().map(update).collect(),
            ..Default::default()
        };
        self.at_controller(OPERATION, |broker| async move {
            let response = self.cluster.call(&broker.address(), request).await?;
            check(OPERATION, response.error_code, response.error_message)?;
            response
                .results
                .into_iter()
                .try_for_each(|it| check(&it.feature, it.error_code, it.error_message))
        })
        .await
    }
}
