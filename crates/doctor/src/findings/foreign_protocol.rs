//! A peer speaks another protocol to a Kafka port: the first four bytes of a TLS hello or an HTTP request, read as a
//! request's size.

use std::collections::{BTreeMap, BTreeSet};

use super::client_response::check_protocol;
use super::{Facts, Finding, Fix, Model, Proof, Severity, Text, decode_size, exact, text};
use crate::evidence::MemoryKind;
use crate::model::owner::is_client;

/// The most peer addresses that the finding lists.
const PEERS: usize = 8;
/// The bytes that the header and the padding add to an array, in the size that a collector logs.
const ARRAY_OVERHEAD_BYTES: std::ops::Range<u64> = 16..32;

/// The evidence that peers sent one particular non-Kafka protocol to a Kafka listener.
#[derive(Default)]
struct Seen {
    /// The bogus request sizes that this protocol's first bytes were read as, smallest first.
    sizes: BTreeSet<u64>,
    count: u64,
    peers: BTreeSet<String>,
    proofs: Vec<Proof>,
}

pub(super) fn find(model: &Model<'_>) -> Vec<Finding> {
    let facts = model.facts;
    // Bogus sizes are grouped by protocol, because TLS hellos of different lengths read as different sizes. Sizes that the
    // broker tried to allocate come first.
    let mut seen: BTreeMap<(bool, Text), Seen> = BTreeMap::new();
    for kind in [MemoryKind::Direct, MemoryKind::Heap] {
        for (file, failure) in facts.failures(kind) {
            let Some((size, what)) = failure.requested.and_then(|size| Some((size, decode_size(size)?)))
            else {
                continue;
            };
            let seen = seen.entry((false, what)).or_default();
            seen.sizes.insert(size);
            seen.count += failure.repeats.count;
            seen.proofs.push(facts.failure_proof(file, failure));
        }
    }
    for (bytes, found) in &model.details.large_objects {
        let mut sizes = ARRAY_OVERHEAD_BYTES.filter_map(|overhead| bytes.checked_sub(overhead));
        let Some((size, what)) = sizes.find_map(|size| Some((size, decode_size(size)?))) else { continue };
        let seen = seen.entry((false, what)).or_default();
        seen.sizes.insert(size);
        seen.count = seen.count.max(found.value);
        seen.proofs.push(facts.proof(
            found.file,
            found.line,
            format!("allocation request: {bytes} bytes ×{}", found.value),
        ));
    }
    for log in &facts.evidence.broker_logs {
        for (size, refused) in &log.value.refused {
            let Some((size, what)) =
                u64::try_from(*size).ok().and_then(|size| Some((size, decode_size(size)?)))
            else {
                continue;
            };
            let seen = seen.entry((true, what)).or_default();
            let count = refused.repeats.count;
            seen.sizes.insert(size);
            seen.count += count;
            seen.peers.extend(refused.peers.iter().cloned());
            let says = format!("Invalid receive (size = {size}) ×{count}");
            seen.proofs.push(facts.proof(log.file, refused.repeats.first_line, says));
        }
    }
    seen.into_iter().filter_map(|((refused, what), seen)| finding(facts, what, refused, seen)).collect()
}

fn finding(facts: &Facts<'_>, what: Text, refused: bool, seen: Seen) -> Option<Finding> {
    let Seen { sizes, count, peers, proofs: mut evidence } = seen;
    let (smallest, size) = (*sizes.first()?, *sizes.last()?);
    let reserved = !refused;
    let hex = format!("0x{smallest:08x}");
    let size_text = exact(smallest);
    let others = match sizes.len() {
        1 => text!("", ""),
        all => text!(" and {more} similar sizes", "，另有 {more} 种类似的", more = all - 1),
    };
    let peers: Vec<_> = peers.into_iter().take(PEERS).collect();
    let peers = peers.join(", ");
    let from = match peers.is_empty() {
        true => Text::verbatim(""),
        false => text!(" ({peers})", "（{peers}）"),
    };
    let mut remedies = vec![Fix::new(
        text!(
            "find the client{from} and correct its security.protocol or port; it is often a probe or a load \
             balancer",
            "找出该客户端{from}并更正协议与端口；常见的是健康探测或负载均衡器";
            from
        ),
        false,
    ).about("security.protocol")];
    let mut failures =
        [MemoryKind::Direct, MemoryKind::Heap].into_iter().flat_map(|kind| facts.failures(kind));
    let client = failures.find(|(_, failure)| is_client(failure)).map(|(_, failure)| failure);
    // Only a client receives a TLS alert or a response.
    let is_response = what.en.ends_with("alert") || what.en.ends_with("response");
    let in_client = !facts.has_broker() && (client.is_some() || (reserved && is_response));
    if in_client {
        remedies = vec![check_protocol(client)];
    } else if reserved {
        let settings = facts.settings();
        let cap = settings.map(|settings| settings.value.number("socket.request.max.bytes").value);
        if let Some(settings) = settings {
            evidence.push(facts.setting_proof(settings, "socket.request.max.bytes"));
        }
        if cap.is_none_or(|cap| u64::try_from(cap).is_ok_and(|cap| cap >= size)) {
            remedies.push(
                Fix::new(
                    text!(
                        "set socket.request.max.bytes=104857600 (the default), so that it is rejected before \
                         memory is allocated",
                        "设置 socket.request.max.bytes=104857600（默认值）：这样在申请内存之前就会拒绝"
                    ),
                    true,
                )
                .sets("socket.request.max.bytes", 100 << 20)
                .caution(text!("the client still gets no response", "客户端仍得不到回应")),
            );
        }
    }
    let severity = if reserved { Severity::Critical } else { Severity::Warning };
    Some(Finding {
        id: "foreign-protocol",
        severity,
        title: text!(
            "The size {size_text} is really {what}: {hex}{others}, seen {count}×",
            "“大小” {size_text} 并不是大小，而是 {what}：{hex}{others}，出现 {count} 次"; others, what
        ),
        cause: if in_client {
            text!(
                "This client read the first four bytes of another protocol as the size of a response.",
                "该客户端把其他协议的前四个字节当成了响应的长度。"
            )
        } else if reserved {
            text!(
                "A client sent another protocol to a plaintext listener. Kafka read the first four bytes as a \
                 request size and allocated that much, because socket.request.max.bytes allows it.",
                "有客户端用别的协议连接 Kafka 明文端口。Kafka 把前四个字节当作请求长度并照此申请内存，因为 socket.request.max.bytes 允许这么大。"
            )
        } else {
            text!(
                "A client sent another protocol to a plaintext listener. Kafka read the first four bytes as a \
                 request size and closed the connection without allocating.",
                "有客户端用别的协议连接 Kafka 明文端口。Kafka 把前四个字节当作请求长度，随即关闭连接；没有申请内存。"
            )
        },
        evidence,
        remedies,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::tests::one;

    #[test]
    fn every_size_of_the_table_is_decoded() {
        for (size, what) in [
            (369_295_616, "a TLS ClientHello"),
            (369_295_617, "a TLS ClientHello"),
            (352_518_912, "a TLS alert"),
            (1_195_725_856, "an HTTP GET"),
            (1_347_375_956, "an HTTP POST"),
            (1_212_498_244, "an HTTP HEAD"),
            (1_347_769_376, "an HTTP PUT"),
            (1_330_664_521, "an HTTP OPTIONS"),
            (1_347_569_952, "an HTTP/2 preface"),
            (1_213_486_160, "an HTTP response"),
            (1_397_966_893, "an SSH banner"),
        ] {
            let decoded = decode_size(size).unwrap();
            assert!(decoded.en == what && !decoded.zh.contains(" an "), "{size}: {decoded:?}");
        }
        for size in [0, 82_520_280, 104_857_600, 57_671_680, 1 << 32, u64::MAX] {
            assert_eq!(decode_size(size), None, "{size}");
        }
    }

    #[test]
    fn a_hello_that_was_reserved_is_critical_and_one_refused_a_warning() {
        let log = "ERROR x\njava.lang.OutOfMemoryError: Cannot reserve 369295617 bytes of direct buffer memory (allocated: 1866930914, limit: 2147483648)\n";
        let found = one("foreign-protocol", &[log, "socket.request.max.bytes=500000000\n"]).unwrap();
        assert_eq!(found.severity, Severity::Critical);
        assert!(found.title.en.contains("is really a TLS ClientHello: 0x16030101"), "{found:?}");
        assert_eq!(found.evidence.len(), 2);
        assert_eq!(found.remedies[1].frees_bytes, None);
        let log = "WARN Unexpected error from /10.0.0.7 (channelId=a); closing connection\n\
                   org.apache.kafka.common.network.InvalidReceiveException: Invalid receive (size = 1195725856 larger than 104857600)\n";
        let found = one("foreign-protocol", &[log]).unwrap();
        assert_eq!(found.severity, Severity::Warning);
        assert!(found.remedies[0].action.en.contains("10.0.0.7"));
    }

    #[test]
    fn hellos_of_many_lengths_are_one_finding() {
        let refused = |size: u64, peer: u32| {
            format!(
                "WARN Unexpected error from /10.0.0.{peer} (channelId=a); closing connection\n\
                 org.apache.kafka.common.network.InvalidReceiveException: Invalid receive (size = {size} larger than 104857600)\n"
            )
        };
        let log = refused(369_295_616, 7)
            + &refused(369_295_618, 8)
            + &refused(369_295_872, 7)
            + &refused(369_295_618, 9);
        let found = one("foreign-protocol", &[&log]).unwrap();
        assert!(
            found.title.en.contains("a TLS ClientHello: 0x16030100 and 2 similar sizes, seen 4×"),
            "{found:?}"
        );
        assert!(found.remedies[0].action.en.contains("(10.0.0.7, 10.0.0.8, 10.0.0.9)"), "{found:?}");
        assert_eq!(found.evidence.len(), 3);
    }

    #[test]
    fn an_honest_large_request_is_no_foreign_protocol() {
        let log = "java.lang.OutOfMemoryError: Cannot reserve 82520280 bytes of direct buffer memory (allocated: 1, limit: 2)\n\
                   x Invalid receive (size = 150000000 larger than 104857600)\n";
        assert!(one("foreign-protocol", &[log]).is_none());
    }
}
