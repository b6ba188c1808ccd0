//! Direct memory that objects hold: which field of which class has most of it, and whether it is Kafka's, Netty's or a
//! plugin's.

use super::{Finding, Fix, Model, Severity, Text, exact, human, text};
use crate::account::Class;
use crate::jvm_plan::TLS_CONNECTION_BYTES;

pub(super) fn find(model: &Model<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for dump in &model.facts.dumps {
        let limit = dump.account.limit_bytes.unwrap_or(dump.account.whole_bytes);
        let owners =
            dump.account.owners.iter().filter(|owner| matches!(owner.class, Class::Held | Class::Foreign));
        for owner in owners.filter(|owner| owner.sum.bytes >= limit / 10 && owner.sum.bytes > 0).take(5) {
            let (bytes, size, count) =
                (exact(owner.sum.bytes), human(owner.sum.bytes), exact(owner.sum.count));
            let name = &owner.name;
            let mut evidence = vec![dump.proof(text!(
                "{name}: {count} buffers, {bytes} bytes",
                "{name}：{count} 个缓冲区，{bytes} 字节"
            ))];
            if !owner.path.is_empty() {
                evidence.push(dump.proof(owner.path.join(" → ")));
            }
            let leak = super::netty_limit::leak(model).filter(|_| name.contains("netty."));
            let mut title = text!(
                "{name} holds {size} ({bytes} bytes) of direct memory in {count} buffers",
                "{name} 在 {count} 个缓冲区中持有 {size}（{bytes} 字节）直接内存"
            );
            let mut remedies = Vec::new();
            let (cause, fix) = if let Some((proof, fix)) = leak {
                let says = &proof.says;
                title = text!("{title}. {says}", "{title}。{says}"; title, says);
                evidence.push(proof);
                remedies.push(fix);
                (super::netty_limit::never_released(), crate::fixes::shrink_netty())
            } else if name.contains("SslTransportLayer.") {
                tls_connections()
            } else if crate::model::owner::is_tiered_plugin(name) {
                let cause = text!(
                    "A tiered-storage plugin holds them; no Kafka setting limits its caches.",
                    "由分层存储插件持有；Kafka 的配置限制不了它的缓存。"
                );
                (cause, crate::fixes::shrink_plugin())
            } else if name.contains("netty.") {
                (
                    text!(
                        "Netty's pool retains its chunks, and the buffers that are never released.",
                        "Netty 的内存池会保留内存块，以及从未释放的缓冲区。"
                    ),
                    crate::fixes::shrink_netty(),
                )
            } else {
                let cause = text!(
                    "The application holds these buffers itself, so jdk.nio.maxCachedBufferSize and thread \
                         counts have no effect on them.",
                    "由应用自己持有；它们不是临时缓冲区，jdk.nio.maxCachedBufferSize 与线程数都不起作用。"
                );
                (
                    cause,
                    Fix::new(
                        text!("limit or release the buffers in {name}", "限制或释放 {name} 中的缓冲区"),
                        true,
                    ),
                )
            };
            remedies.push(fix);
            findings.push(Finding {
                id: "held-buffers",
                severity: if owner.sum.bytes >= limit / 2 { Severity::Warning } else { Severity::Note },
                title,
                cause,
                evidence,
                remedies,
            });
        }
    }
    findings
}

fn tls_connections() -> (Text, Fix) {
    let each = exact(TLS_CONNECTION_BYTES);
    let cause = text!(
        "Each TLS connection that was sent file data holds a buffer of {each} bytes and about 48 KiB of heap until it \
             closes. This grows with connections, not with threads.",
        "每个发送过文件数据的 TLS 连接都会保留 {each} 字节的缓冲区直到关闭，另加约 48 KiB 堆：它随连接数增长，与线程数和缓存缓冲区无关。"
    );
    let action = text!(
        "set max.connections and max.connections.per.ip, and lower connections.max.idle.ms",
        "设置 max.connections 与 max.connections.per.ip，并降低 connections.max.idle.ms"
    );
    let caution = text!(
        "connections.max.idle.ms needs a restart; the other two are dynamic",
        "connections.max.idle.ms 需要重启；另两项可在运行中修改"
    );
    (cause, Fix::new(action, false).caution(caution))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::Finding;
    use crate::findings::tests::{buffer, findings_of_dump};
    use crate::heap::{Books, Heap, Held, Holder};

    fn found(owner: &str, bytes: u64) -> Option<Finding> {
        let holder = Holder {
            owner: owner.into(),
            path: vec!["static x.Y.z".to_owned(), owner.to_owned()],
            complete: true,
            thread: None,
        };
        let mut heap = Heap::default();
        heap.allocations.push(buffer(bytes, Held::Objects(holder), Books::Direct));
        heap.statics.max_direct_bytes = Some(1 << 30);
        findings_of_dump(&heap, &[]).into_iter().find(|finding| finding.id == "held-buffers")
    }

    #[test]
    fn holders_are_named_with_their_path_and_kind() {
        let leak = found("plugin.Prefetcher.chunks", 600 << 20).unwrap();
        assert_eq!((leak.severity, leak.evidence.len()), (Severity::Warning, 2));
        assert!(leak.cause.en.contains("application holds"));
        assert!(found("io.netty.buffer.PoolChunk.memory", 200 << 20).unwrap().cause.en.contains("Netty"));
        let tls =
            found("org.apache.kafka.common.network.SslTransportLayer.fileChannelBuffer", 200 << 20).unwrap();
        assert!(tls.cause.en.contains("TLS connection"));
        assert!(tls.remedies[0].caution.as_ref().unwrap().en.contains("idle.ms needs a restart"));
        assert!(found("plugin.Small.buffer", 1 << 20).is_none());
    }
}
