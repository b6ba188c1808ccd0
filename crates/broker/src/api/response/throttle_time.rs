//! Writes `throttle_time_ms` into an encoded response, so that no handler has to know about the request quota.

use weir_protocol::messages::ApiKey;

/// The first version of `api` in which the response starts with `throttle_time_ms`. Returns `None` if that field is
/// elsewhere in the response, or absent.
fn leads_from(api: ApiKey) -> Option<i16> {
    use ApiKey::*;
    match api {
        Produce | OffsetDelete | ApiVersions | SaslHandshake | SaslAuthenticate | WriteTxnMarkers
        | DescribeQuorum => None,
        CreateDelegationToken | RenewDelegationToken | ExpireDelegationToken | DescribeDelegationToken => {
            None
        }
        InitializeShareGroupState
        | ReadShareGroupState
        | WriteShareGroupState
        | DeleteShareGroupState
        | ReadShareGroupStateSummary => None,
        Metadata | OffsetCommit | OffsetFetch => Some(3),
        ListOffsets | OffsetForLeaderEpoch | JoinGroup | CreateTopics => Some(2),
        Fetch | FindCoordinator | Heartbeat | LeaveGroup | SyncGroup | DescribeGroups | ListGroups
        | DeleteTopics => Some(1),
        _ => Some(0),
    }
}

/// Where `throttle_time_ms` is in a response. `frame` starts with the size prefix; if that field comes last, it is the whole
/// response.
fn position(frame: &[u8], api: ApiKey, version: i16) -> Option<usize> {
    let body = 8 + usize::from(api.response_header_version(version) >= 1);
    match api {
        ApiKey::Produce
        | ApiKey::CreateDelegationToken
        | ApiKey::RenewDelegationToken
        | ApiKey::ExpireDelegationToken
        | ApiKey::DescribeDelegationToken => {
            frame.len().checked_sub(4 + usize::from(api.is_flexible(version)))
        }
        ApiKey::ApiVersions if version >= 1 => after_api_keys(frame, body + 2, api.is_flexible(version)),
        ApiKey::OffsetDelete => Some(body + 2),
        _ => leads_from(api).filter(|first| version >= *first).map(|_| body),
    }
}

/// Raises a response's `throttle_time_ms` to `throttle_ms`.
pub(super) fn report(frame: &mut [u8], api: ApiKey, version: i16, throttle_ms: u32) {
    if let Some(field) =
        position(frame, api, version).and_then(|position| frame.get_mut(position..)?.first_chunk_mut())
    {
        *field = throttle_ms.max(u32::from_be_bytes(*field)).to_be_bytes();
    }
}

/// The end of the list of APIs that begins at `start` of an ApiVersions response. It has fewer than 127 entries, so its
/// compact length is one byte.
fn after_api_keys(frame: &[u8], start: usize, is_flexible: bool) -> Option<usize> {
    Some(match is_flexible {
        true => start + 1 + 7 * usize::from(frame.get(start)?.checked_sub(1)?),
        false => start + 4 + 6 * usize::from(*frame.get(start + 3)?),
    })
}

/// The value of `throttle_time_ms` in a response.
pub(super) fn reported(frame: &[u8], api: ApiKey, version: i16) -> Option<u32> {
    u32::try_from(i32::from_be_bytes(*frame.get(position(frame, api, version)?..)?.first_chunk()?)).ok()
}

#[cfg(test)]
mod tests {
    use weir_protocol::messages::RenewDelegationTokenResponse;

    use super::*;

    #[test]
    fn a_throttle_time_at_the_end_of_a_response_is_read() {
        let api = ApiKey::RenewDelegationToken;
        for version in 1..=2 {
            let mut frame = vec![0; 8 + usize::from(api.is_flexible(version))];
            let response = RenewDelegationTokenResponse { throttle_time_ms: 700, ..Default::default() };
            response.encode(&mut frame, version).unwrap();
            assert_eq!(reported(&frame, api, version), Some(700), "version {version}");
        }
    }

    #[test]
    fn the_position_agrees_with_the_schema_for_every_supported_api() {
        let schemas = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../protocol/schema")).unwrap();
        let text: String =
            schemas.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();
        for (api, _) in crate::api::table::advertised(true) {
            assert!(api.code() < 126, "after_api_keys reads a length of one byte");
            let title = format!("response {}Response ", api.name());
            let mut fields = text.lines().skip_while(|line| !line.starts_with(&title)).skip(1);
            let first = fields.find(|line| !line.trim_start().starts_with('#')).expect(&title);
            let from = first
                .strip_prefix("  throttle_time_ms int32")
                .map(|rest| rest.split_once('+').map_or(0, |(version, _)| version.trim().parse().unwrap()));
            assert_eq!(leads_from(api), from, "{api:?}");
        }
    }
}
