//! Formats numbers for reports. A size is shown as exact bytes with thousands separators, and beside that in a binary unit
//! such as MiB.

/// Formats a number with its digits in groups of three.
pub fn exact(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a signed number with its sign and thousands separators.
pub(crate) fn signed(value: i128) -> String {
    let sign = match value {
        0 => "",
        ..0 => "-",
        _ => "+",
    };
    format!("{sign}{}", exact(u64::try_from(value.unsigned_abs()).unwrap_or(u64::MAX)))
}

/// Formats a size in the largest binary unit in which it is at least 1.
pub fn human(value: u64) -> String {
    size_with_decimals(value, 2)
}

/// Formats a size in its largest binary unit, with the given number of decimal places.
pub fn size_with_decimals(value: u64, decimals: usize) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if value < 1 << 10 {
        return format!("{value} B");
    }
    let unit = ((value.ilog2() / 10) as usize).min(UNITS.len());
    let scaled = value as f64 / (1_u64 << (10 * unit)) as f64;
    format!("{scaled:.decimals$} {}", UNITS[unit - 1])
}

/// Chooses the unit for a table column of byte counts from its largest value. Returns the unit's name and its size in bytes.
pub(crate) fn unit(largest: u64) -> (&'static str, u64) {
    match largest {
        0..0x10_0000 => ("KiB", 1 << 10),
        0x10_0000..0x271_0000_0000 => ("MiB", 1 << 20),
        _ => ("GiB", 1 << 30),
    }
}

/// A moment in UTC.
pub(crate) fn moment(time_ms: u64) -> String {
    match i64::try_from(time_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok()) {
        Some(time) => time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string(),
        None => format!("{time_ms} ms after 1970-01-01 UTC"),
    }
}

/// `part` in percent of `whole`, rounded down.
pub(crate) fn percent(part: u64, whole: u64) -> u128 {
    u128::from(part) * 100 / u128::from(whole.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_exact_and_units_are_binary() {
        assert_eq!(exact(0), "0");
        assert_eq!(exact(999), "999");
        assert_eq!(exact(1_000), "1,000");
        assert_eq!(exact(5_767_168_000), "5,767,168,000");
        assert_eq!(human(5_767_168_000), "5.37 GiB");
        assert_eq!(human(1_023), "1023 B");
        assert_eq!(human(1 << 20), "1.00 MiB");
        assert_eq!(human(u64::MAX), "16777216.00 TiB");
        assert_eq!([signed(-1_234), signed(0), signed(5)], ["-1,234", "0", "+5"]);
        assert_eq!(moment(1_796_040_153_604), "2026-11-30 12:02:33 UTC");
        assert_eq!(moment(951_782_400_000), "2000-02-29 00:00:00 UTC");
        moment(u64::MAX);
    }
}
