//! The group config `share.auto.offset.reset`.

/// The offset at which a share group starts consuming a partition for which it has no state yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OffsetReset {
    /// Start at the high watermark.
    #[default]
    Latest,
    /// Start at the log start offset.
    Earliest,
    /// Start at the first record that is at most this many milliseconds old.
    ByDuration(i64),
}

impl OffsetReset {
    /// Parses `latest`, `earliest` or `by_duration:PnDTnHnMn.nS`. Input is untrusted.
    pub fn parse(text: &str) -> Option<Self> {
        match text.trim() {
            "latest" => Some(Self::Latest),
            "earliest" => Some(Self::Earliest),
            text => {
                let duration = weir_protocol::java::parse_duration(text.strip_prefix("by_duration:")?)?;
                duration.as_millis().try_into().ok().map(Self::ByDuration)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_and_other_text_is_refused() {
        let mut rng = weir_testkit::rng();
        for _ in 0..1_000 {
            let [d, h, m, s, ms] = [(); 5].map(|()| rng.i64(0..1000));
            let parsed = OffsetReset::parse(&format!("by_duration:P{d}dT{h}H{m}M{s}.{ms:03}S"));
            assert_eq!(parsed, Some(OffsetReset::ByDuration((((d * 24 + h) * 60 + m) * 60 + s) * 1000 + ms)));
        }
        for text in ["", "P", "PT", "P1DT", "P1H", "P1M", "-PT1S", "PT1S1M", "PT-1S", "1D", "PT1E3S"] {
            assert_eq!(OffsetReset::parse(&format!("by_duration:{text}")), None, "{text}");
        }
    }
}
