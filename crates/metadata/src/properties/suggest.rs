//! For an unknown property name, suggests the nearest known name by edit distance, and converts the value to that property's
//! unit.

use super::table::{Scope, lookup, properties};

/// A unit of measurement: its spellings, starting with Kafka's, and its size as a multiple of the smallest unit of its kind.
type Unit = (&'static [&'static str], f64);

const DURATIONS: [Unit; 6] = [
    (&["ms", "millis", "milliseconds"], 1.0),
    (&["seconds", "second", "secs", "sec", "s"], 1e3),
    (&["minutes", "minute", "mins", "min", "m"], 60e3),
    (&["hours", "hour", "h"], 3_600e3),
    (&["days", "day", "d"], 86_400e3),
    (&["weeks", "week", "w"], 604_800e3),
];
const SIZES: [Unit; 4] = [
    (&["bytes"], 1.0),
    (&["kb", "kib"], 1024.0),
    (&["mb", "mib"], 1_048_576.0),
    (&["gb", "gib"], 1_073_741_824.0),
];

fn factor(units: &[Unit], word: &str) -> Option<f64> {
    units.iter().find(|(words, _)| words.iter().any(|it| it.eq_ignore_ascii_case(word))).map(|unit| unit.1)
}

/// Converts `number` from one unit to another; `None` unless the result is a whole number. -1, which means no limit, stays
/// -1.
fn convert(number: &str, from: f64, to: f64) -> Option<i64> {
    let number: f64 = number.trim().parse().ok()?;
    let converted = if number == -1.0 { number } else { number * from / to };
    (converted.fract() == 0.0 && converted.abs() < 9e15).then_some(converted as i64)
}

/// Converts a duration of `number` in `unit` to the unit that the property's name ends with, such as `ms`.
pub(super) fn duration_for(name: &str, number: &str, unit: &str) -> Option<i64> {
    convert(number, factor(&DURATIONS, unit)?, factor(&DURATIONS, name.rsplit('.').next()?)?)
}

/// What to write instead of the unknown `name=value`. A property in another unit comes with the converted value:
/// `log.retention.days=30` must not become `log.retention.ms=30`.
pub fn meant(scope: Scope, name: &str, value: &str) -> Option<String> {
    let in_other_unit = |units: &[Unit]| {
        let (stem, word) = name.rsplit_once('.')?;
        let from = factor(units, word)?;
        let (stem, _) = nearest(scope, &format!("{stem}.{}", units[0].0[0]))?.rsplit_once('.')?;
        let mut known = (units.iter().rev())
            .filter_map(|(words, to)| Some((lookup(scope, &format!("{stem}.{}", words[0]))?.name, *to)));
        match known.clone().find(|(_, to)| *to == from) {
            Some((same_unit, _)) => Some(same_unit.to_owned()),
            None => {
                (known.clone().find_map(|(name, to)| Some(format!("{name}={}", convert(value, from, to)?))))
                    .or_else(|| Some(format!("{}, which has another unit", known.next_back()?.0)))
            }
        }
    };
    in_other_unit(&DURATIONS)
        .or_else(|| in_other_unit(&SIZES))
        .or_else(|| nearest(scope, name).map(str::to_owned))
}

/// The known name that is fewest edits away from `name`, if it is near enough to be meant.
pub fn nearest(scope: Scope, name: &str) -> Option<&'static str> {
    // Suggest nothing for a name that is far longer than any known property name. This also bounds the work for hostile
    // input.
    if name.len() > 120 {
        return None;
    }
    let limit = (name.len() / 4).clamp(1, 6);
    let wanted = name.to_ascii_lowercase();
    // Suggest the only known name that extends this one with more words, if there is exactly one.
    let whole = wanted.clone() + ".";
    let mut longer = properties().iter().filter(|row| row.scope == scope && row.name.starts_with(&whole));
    let longer = longer.next().filter(|_| longer.next().is_none());
    let near = properties()
        .iter()
        .filter(|row| row.scope == scope && row.name.len().abs_diff(name.len()) <= limit)
        .map(|row| (strsim::osa_distance(&wanted, row.name), row.name))
        .filter(|(edits, _)| *edits <= limit)
        .min()
        .map(|(_, name)| name);
    near.or(longer.map(|row| row.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelt_names_find_their_property() {
        assert_eq!(nearest(Scope::Broker, "log.retention.hour"), Some("log.retention.hours"));
        assert_eq!(nearest(Scope::Broker, "memory.budget.byte"), Some("memory.budget.bytes"));
        assert_eq!(nearest(Scope::Broker, "num.partitoins"), Some("num.partitions"));
        assert_eq!(nearest(Scope::Topic, "retention.m"), Some("retention.ms"));
        assert_eq!(nearest(Scope::Broker, "memory.budget"), Some("memory.budget.bytes"));
        assert_eq!(nearest(Scope::Broker, "ssl"), None);
        assert_eq!(nearest(Scope::Broker, "my.application.setting"), None);
        assert_eq!(nearest(Scope::Broker, &"x".repeat(1 << 20)), None);
    }
}
