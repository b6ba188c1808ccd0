//! Parses a size in bytes, as the server's and the client's properties write it. Input is untrusted.

/// Parses a whole number with an optional unit in any case. `64M` and `64 MiB` count in powers of 1,024, and `64MB` in powers of
/// 1,000. The result is at most `i64::MAX`. The agent's `Options.parseSize` has the same syntax.
pub fn parse_size(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let power = |prefix: &u8| Some(1 + b"kmgt".iter().position(|it| it == prefix)? as u32);
    let unit_bytes = match text[number.len()..].to_ascii_lowercase().as_bytes() {
        [] | [b'b'] => 1,
        [prefix] | [prefix, b'i', b'b'] => 1024_u64.pow(power(prefix)?),
        [prefix, b'b'] => 1000_u64.pow(power(prefix)?),
        _ => return None,
    };
    let bytes = number.trim_end().parse::<u64>().ok()?.checked_mul(unit_bytes)?;
    (bytes <= i64::MAX as u64).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::parse_size;

    #[test]
    fn units_without_an_i_before_the_b_are_decimal() {
        for (text, bytes) in [
            ("2kB", 2_000),
            ("32MB", 32_000_000),
            ("1 gb", 10_u64.pow(9)),
            ("3TB", 3 * 10_u64.pow(12)),
            ("1t", 1 << 40),
        ] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
    }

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
        for text in [
            "",
            "MiB",
            "64Mi",
            "64BB",
            "1PB",
            "1.5G",
            "-1",
            "1_000",
            "1M1",
            "1é",
            "9223372036854775808",
            "9000000000TiB",
        ] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }
}
