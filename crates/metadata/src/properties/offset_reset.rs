//! The group config `share.auto.offset.reset`.

/// The offset at which a share group starts consuming a partition for which it has no state yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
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
                duration_ms(&text.strip_prefix("by_duration:")?.to_ascii_uppercase()).map(Self::ByDuration)
            }
        }
    }
}

/// Parses a non-negative ISO 8601 duration into milliseconds.
fn duration_ms(text: &str) -> Option<i64> {
    let text = text
        .strip_prefix('+')
        .unwrap_or(text)
        .strip_prefix('P')
        .filter(|it| !it.is_empty() && !it.ends_with('T'))?;
    let (mut days, mut time) = text.split_once('T').unwrap_or((text, ""));
    let take = |rest: &mut &str, unit: char| {
        let Some((number, after)) = rest.split_once(unit) else { return Some(0.0) };
        *rest = after;
        let (whole, fraction) = number.split_once(['.', ',']).filter(|_| unit == 'S').unwrap_or((number, ""));
        let is_valid = whole.parse::<i64>().is_ok()
            && fraction.len() <= 9
            && fraction.bytes().all(|it| it.is_ascii_digit());
        number.replace(',', ".").parse::<f64>().ok().filter(|_| is_valid)
    };
    let hours = 24.0 * take(&mut days, 'D')? + take(&mut time, 'H')?;
    let seconds = 60.0 * (60.0 * hours + take(&mut time, 'M')?) + take(&mut time, 'S')?;
    (days.is_empty() && time.is_empty() && seconds >= 0.0).then_some((seconds * 1000.0).round() as i64)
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
        for text in ["", "P", "PT", "P1DT", "P1H", "PT1.5H", "PT1S1M", "PT-1S", "1D", "PT1E3S"] {
            assert_eq!(duration_ms(text), None, "{text}");
        }
    }
}
