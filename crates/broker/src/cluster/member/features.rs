//! The feature levels with which this broker can be a member of a cluster.

use weir_metadata::controller::{KRAFT_VERSION, SUPPORTED_FEATURES, SupportedFeature};
use weir_metadata::metadata_version::{self, FEATURE_NAME, MAXIMUM_LEVEL, MINIMUM_LEVEL};

/// The features that this broker advertises in ApiVersions and when it registers. While it is registered, the controllers
/// refuse to enable any others.
pub(crate) fn supported_features() -> impl Iterator<Item = &'static SupportedFeature> {
    SUPPORTED_FEATURES.iter().chain([&KRAFT_VERSION])
}

/// Checks that weir supports the cluster's finalized feature levels. The error includes the `kafka-features.sh` commands
/// that would change them on `controller`.
pub(crate) fn check_features<'a>(
    levels: impl IntoIterator<Item = (&'a str, i16)>,
    controller: &str,
) -> Result<(), String> {
    let tool = format!("kafka-features.sh --bootstrap-controller {controller}");
    let named = |level| format!("{level} ({})", metadata_version::name(level).unwrap_or("unknown"));
    let (mut reasons, mut enabled, mut options) = (Vec::new(), Vec::new(), String::new());
    for (name, level) in levels {
        let max_level = supported_features().find(|it| it.name == name).map_or(0, |it| it.max_level);
        if name == FEATURE_NAME && !(MINIMUM_LEVEL..=MAXIMUM_LEVEL).contains(&level) {
            let fix = match level < MINIMUM_LEVEL {
                true => format!("Upgrade it with: {tool} upgrade --metadata 3.9"),
                false => "It needs a newer weir".to_owned(),
            };
            let [level, min, max] = [level, MINIMUM_LEVEL, MAXIMUM_LEVEL].map(named);
            reasons.push(format!("the cluster has {name} {level}, and weir supports {min} to {max}. {fix}"));
        } else if level > max_level {
            // Sanitize the feature's name, because it comes from a peer and goes into a command that an operator will paste.
            let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "_");
            enabled.push(format!("{name}={level}"));
            options.push_str(&format!(" --feature {name}={max_level}"));
        }
    }
    if !enabled.is_empty() {
        reasons.push(format!(
            "the cluster has features enabled that weir does not support ({}). If no application uses them, disable them \
             with: {tool} downgrade{options}",
            enabled.join(", ")
        ));
    }
    if reasons.is_empty() { Ok(()) } else { Err(reasons.join("\n")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_levels_are_refused_with_their_command() {
        let check = |levels: &[(&str, i16)]| check_features(levels.iter().copied(), "c:1");
        for level in [21, 33] {
            assert_eq!(check(&[(FEATURE_NAME, level), ("kraft.version", 1), ("share.version", 2)]), Ok(()));
        }
        assert!(check(&[(FEATURE_NAME, 20)]).unwrap_err().ends_with("c:1 upgrade --metadata 3.9"));
        assert!(check(&[(FEATURE_NAME, 34)]).unwrap_err().contains("newer weir"));
        let error = check(&[("share.version", 3), ("group.version", 2), ("a;b", 1)]).unwrap_err();
        assert!(
            error.ends_with("--feature share.version=2 --feature group.version=1 --feature a_b=0"),
            "{error}"
        );
    }
}
