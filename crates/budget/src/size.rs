//! Parses a size in bytes, as the server's and the client's properties write it. Input is untrusted.

const UNITS: [(&str, u32); 9] =
    [("", 0), ("B", 0), ("K", 10), ("KiB", 10), ("M", 20), ("MiB", 20), ("G", 30), ("GiB", 30), ("TiB", 40)];

/// Parses a whole number with an optional binary unit in any case, such as `65536`, `64M` or `1 GiB`. `MB` is refused,
/// because it may mean a million. The result is at most `i64::MAX`.
pub fn parse_size(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let (_, shift) = UNITS.iter().find(|(unit, _)| unit.eq_ignore_ascii_case(&text[number.len()..]))?;
    let bytes = number.trim_end().parse::<u64>().ok()?.checked_mul(1 << shift)?;
    (bytes <= i64::MAX as u64).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::parse_size;

    #[test]
    fn the_forms_of_the_server_and_of_the_client_are_accepted() {
        let server = [("512KiB", 512 << 10), ("64MiB", 64 << 20), ("1 GiB", 1 << 30), ("2TiB", 2 << 40)];
        let client =
            [("+7", 7), ("7B", 7), ("3k", 3 << 10), ("64M", 64 << 20), ("1 G", 1 << 30), ("5mib", 5 << 20)];
        for (text, bytes) in
            server.into_iter().chain(client).chain([("0", 0), ("9223372036854775807", u64::MAX / 2)])
        {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for text in
            ["", "MiB", "64MB", "1.5G", "-1", "1_000", "1M1", "1é", "9223372036854775808", "9000000000TiB"]
        {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }
}
