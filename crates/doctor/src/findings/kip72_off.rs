//! Nothing bounds the bytes of requests on the heap: `queued.max.request.bytes` is off, as it is by default (KIP-72).

use super::{Facts, Finding, Fix, Severity, exact, text};
use crate::evidence::Metric;

pub(super) fn find(facts: &Facts<'_>) -> Vec<Finding> {
    let mut evidence = Vec::new();
    for found in &facts.evidence.metrics {
        for (_, series) in found.value.all(Metric::MemoryPoolAvailable) {
            // If `queued.max.request.bytes` is off, the gauge of available request memory reads Long.MAX_VALUE.
            if series.last.0 >= i64::MAX as f64 {
                evidence.push(facts.proof(
                    found.file,
                    series.last.1,
                    "MemoryPoolAvailable = 9223372036854775807",
                ));
            }
        }
    }
    let settings = facts.settings().filter(|_| facts.has_broker());
    if let Some(settings) = settings {
        let number = settings.value.number("queued.max.request.bytes");
        if number.value > 0 && evidence.is_empty() {
            return Vec::new();
        }
        if number.value <= 0 {
            evidence.push(facts.setting_proof(settings, "queued.max.request.bytes"));
        }
    }
    if evidence.is_empty() {
        return Vec::new();
    }
    let number =
        |name: &str, default: i64| settings.map_or(default, |settings| settings.value.number(name).value);
    let request = number("socket.request.max.bytes", 104_857_600);
    let request = u64::try_from(request).unwrap_or(0);
    let queue = u64::try_from(number("queued.max.requests", 500)).unwrap_or(0);
    let (worst, request_text) = (exact(queue.saturating_mul(request)), exact(request));
    // The most that Kafka's request memory pool would allocate under the smallest `queued.max.request.bytes` that Kafka
    // accepts.
    let bounded = exact(request.saturating_mul(2).saturating_sub(1));
    // Kafka does not start with a pool that is smaller than its largest request.
    let action = match facts.assumes("socket.request.max.bytes") {
        true => text!(
            "set queued.max.request.bytes to the value of socket.request.max.bytes, which limits requests to twice that in total",
            "把 queued.max.request.bytes 设为 socket.request.max.bytes 的值：同时占用最多为其两倍"
        ),
        false => text!(
            "set queued.max.request.bytes={request}, which limits requests to {bounded} bytes in total",
            "设置 queued.max.request.bytes={request}：同时占用最多 {bounded} 字节"
        ),
    };
    vec![Finding {
        id: "request-memory-unbounded",
        severity: Severity::Note,
        title: text!(
            "Request memory is unlimited: the queue alone can hold {worst} bytes",
            "请求字节数没有上限：仅队列中就可能有 {worst} 字节"
        ),
        cause: text!(
            "Kafka counts queued requests, not their bytes: {queue} requests of up to {request_text} bytes, and one more \
             for each connection that is still sending.",
            "Kafka 只限制排队请求的个数而不限字节：{queue} 个请求，每个最多 {request_text} 字节，每个仍在发送的连接还要再加一个。"
        ),
        evidence,
        remedies: vec![Fix::new(action, true).about("queued.max.request.bytes").caution(text!(
            "limits the heap only, not the direct copies of the same requests",
            "只限制堆：同一请求的直接内存副本依旧存在"
        ))],
    }]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::tests::one;

    #[test]
    fn the_missing_pool_is_a_note_whatever_fails() {
        let gauge = "kafka_network_socketserver_memorypoolavailable 9.223372036854775807E18\n";
        assert_eq!(one("request-memory-unbounded", &[gauge]).unwrap().severity, Severity::Note);
        let found = one("request-memory-unbounded", &["socket.request.max.bytes=104857600\n"]).unwrap();
        assert!(found.title.en.contains("52,428,800,000 bytes"), "{found:?}");
        assert!(found.remedies[0].action.en.contains("to 209,715,199 bytes"), "{found:?}");
        let heap = "java.lang.OutOfMemoryError: Java heap space\n";
        assert_eq!(one("request-memory-unbounded", &[gauge, heap]).unwrap().severity, Severity::Note);
        let receiving = format!("{heap}\tat kafka.network.Processor.poll(S.scala:1)\n");
        assert_eq!(one("request-memory-unbounded", &[gauge, &receiving]).unwrap().severity, Severity::Note);
    }

    #[test]
    fn a_pool_that_is_set_is_fine() {
        assert!(one("request-memory-unbounded", &["queued.max.request.bytes=209715200\n"]).is_none());
        assert!(
            one("request-memory-unbounded", &["kafka_network_socketserver_memorypoolavailable 104857600\n"])
                .is_none()
        );
    }
}
