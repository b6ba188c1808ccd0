//! Keeps secrets out of reports and captures.
//!
//! A setting's value is shown only if it is known to be harmless, and so is each part of a thread's name. Free text is cut where
//! a secret may begin.

use std::borrow::Cow;
use std::sync::LazyLock;

use regex::Regex;
use weir_metadata::properties::{PropertyType, Scope, lookup};

use crate::pattern::{compile, pattern};

/// The placeholder that replaces a value that may be a secret.
pub const REDACTED: &str = "<left out>";

/// The fixed text with which the JVM, Kafka and common frameworks name their threads. `%` is a counter. The only free text is
/// the listener of a network thread.
const THREAD_NAMES: &str = concat!(
    r"^(?:main|Finalizer|Reference Handler|Signal Dispatcher|Common-Cleaner|Attach Listener|DestroyJavaVM|process reaper",
    r"|(?:Notification|Service|Monitor Deflation|VM|VM Periodic Task) Thread|GC Thread#%|C[12] CompilerThread%",
    r"|G1 (?:Conc#%|Refine#%|Main Marker|Service))$",
    r"|\b(?:pool-%-thread-%|Thread-%|Timer-%|ForkJoinPool(?:-%|\.commonPool)-worker-%|RMI TCP (?:Accept|Connection)",
    r"|HttpClient-%-(?:Worker-%|SelectorManager)|http-nio-%-exec-%|qtp\d{1,10}-%|(?:nio|epoll)EventLoopGroup-%-%",
    r"|reactor-http-(?:nio|epoll)-%|vert\.x-(?:eventloop|worker)-thread-%)|KafkaListenerEndpointContainer#%-%-C-%",
    // A broker's.
    r"|(?:(?:data|control)-plane-)?kafka-(?:request-handler(?:-%)?|socket-acceptor",
    r"|network-thread(?:-%(?:-ListenerName\([\w.-]{1,64}\)-(?:SASL_)?(?:PLAINTEXT|SSL)(?:-%)?)?)?)",
    r"|kafka-(?:log-cleaner-thread|scheduler)(?:-%)?|(?:kafka-(?:%-)?)?raft-io-thread|remote-log-reader(?:-?%)?",
    r"|(?:ReplicaFetcher|ReplicaAlterLogDirs|ConsumerFetcher)Thread(?:-%){0,2}|kafka-rlm-(?:copy-|expiration-|follower-)?thread-pool",
    r"|(?:group|share)-coordinator-event-processor-%|group-metadata-manager-%|ExpirationReaper",
    r"|(?:quorum-controller-%|metadata-loader|snapshot-generator)-event-handler",
    // Those of the clients, of Connect and of Streams.
    r"|kafka-(?:producer-network|admin-client|coordinator-heartbeat)-thread|consumer_background_thread",
    r"|(?:Consumer|Producer|AdminClient) clientId|connector-(?:dlq-)?(?:producer|consumer|adminclient)",
    r"|task-thread-|DistributedHerder|KafkaBasedLog|-(?:StreamThread|StateUpdater)-%|-GlobalStreamThread",
);

/// The known parts of a thread's name, with `…` for the rest; `None` if no part is known. An application may name a thread after
/// a customer or a URL, and in a log any text may stand where the name does.
pub fn thread_name(name: &str) -> Option<String> {
    static KNOWN: LazyLock<Regex> = LazyLock::new(|| compile(&THREAD_NAMES.replace('%', r"\d{1,7}\b")));
    fn between(text: &str) -> &str {
        if text.chars().all(|c| " |=-".contains(c)) { text } else { "…" }
    }
    let (mut shown, mut end) = (String::new(), 0);
    for part in KNOWN.find_iter(name) {
        shown.extend([between(&name[end..part.start()]), part.as_str()]);
        end = part.end();
    }
    (end > 0).then(|| shown + between(&name[end..]))
}

/// Whether the name of a setting, option or variable suggests a secret.
fn is_secret(name: &str) -> bool {
    pattern!(
        r"(?i)passw|passphrase|pass$|pwd|secret|jaas|token|credential|private|key$|key.?id$|user.?info|^user_",
        r"|authorization|auth$|signature|^sig$|connection.?string|certificate.chain|[._]pin$|密码|口令|密钥",
    )
    .is_match(name)
}

/// Whether the value of a broker property or JVM system property is known not to be a secret.
pub fn is_harmless(name: &str, value: &str) -> bool {
    let name = pattern!(r"^listener\.name\.[^.]+\.").replace(name, "");
    let is_quantity =
        pattern!(r"(?i)^(?:-?\d+(?:\.\d+)?(?:[kmg]i?|l)?b?|true|false|)$").is_match(value.trim());
    let known = match lookup(Scope::Broker, &name) {
        Some(row) => row.kind != PropertyType::Password && (is_quantity || !is_secret(&name)),
        None if is_secret(&name) => false,
        None => {
            let of_jvm = pattern!(
                r"^(?:java\.(?:(?:vm\.)?(?:runtime\.|specification\.)?(?:name|version|vendor|info)|home|class\.path|io\.tmpdir)",
                r"|os\.(?:name|arch|version)|file\.encoding|sun\.arch\.data\.model|jdk\.nio\.maxCachedBufferSize|kafka\.logs\.dir",
                r"|(?:[\w.]+\.)?io\.netty\.(?:leakDetection\.level|allocator\.type))$",
            );
            // The last word of the name must be a unit, so `account` and `passport` do not match.
            let of_amount = pattern!(
                r"(?:(?i:(?:^|[._-])(?:size|bytes?|threads?|count|memory|ms|enabled?|port)|buffersize)|Size|Bytes?|Threads|Memory)$",
                r"|^(?:sun\.nio|jdk\.nio|(?:[\w.]+\.)?io\.netty)\.",
            );
            of_jvm.is_match(&name) || (is_quantity && of_amount.is_match(&name))
        }
    };
    known && redact(value) == value
}

/// A name without secrets; `None` in a redacted heap dump, which replaces every character with zero.
pub(crate) fn readable_name(name: &str) -> Option<String> {
    name.chars().any(|c| c != '\u{fffd}').then(|| redact(name).into_owned())
}

/// Free text up to the first possible secret. Where a secret ends cannot be known, so the rest is dropped.
pub fn redact(text: &str) -> Cow<'_, str> {
    let assigned = pattern!(
        r#"([\w.-]+|密码|口令|密钥)\\?["']?\s*(?:[=:：是为]|%3[Dd]|\bis\b)\s*|(--?[\w.-]+|\b(?i:password))\s+"#
    )
    .captures_iter(text)
    .find(|found| found.get(1).or(found.get(2)).is_some_and(|name| is_secret(name.as_str())))
    .and_then(|found| Some(found.get(0)?.end()));
    let literal =
        pattern!(r"[^\s/:@]+:[^\s/@]+@[\w\[]|\b(?:Bearer|Basic) [\w+/=.-]{8}|-----BEGIN |\bAKIA\w{16}")
            .find(text)
            .map(|found| found.start());
    // The user information of a URL may be a token, lack the user, contain a slash, or be cut before its `@`.
    let in_url =
        pattern!(r#"://([^\s/@,;"']+@|[\w.%+-]*:\d*[A-Za-z%+!*~^&=_])|\bjdbc:oracle:\w+:([^\s/@]+/)"#)
            .captures(text)
            .and_then(|found| Some(found.get(1).or(found.get(2))?.start()));
    match assigned.into_iter().chain(literal).chain(in_url).min() {
        Some(start) => Cow::Owned(format!("{}{REDACTED}", &text[..start])),
        None => Cow::Borrowed(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_values_are_harmless() {
        for name in [
            "ssl.key.password",
            "listener.name.a.plain.sasl.jaas.config",
            "ssl.keystore.key",
            "aws.accessKey",
            "javax.net.ssl.trustStorePassword",
            "x.basic.auth.user.info",
            "plugin.login",
            "file.store.pw",
            "java.io.pw",
            "os.login",
            "bank.account",
        ] {
            assert!(!is_harmless(name, "123456"), "{name}");
        }
        for name in [
            "log.dirs",
            "listener.name.a.num.network.threads",
            "delegation.token.expiry.time.ms",
            "java.version",
            "jdk.nio.maxCachedBufferSize",
            "rsm.config.fetch.chunk.cache.size",
        ] {
            assert!(is_harmless(name, "17"), "{name}");
        }
        assert!(!is_harmless("sasl.oauthbearer.jwks.endpoint.url", "https://me:pw@example.test/keys"));
    }

    #[test]
    fn only_the_known_parts_of_a_threads_name_are_shown() {
        for name in [
            "main",
            "pool-12-thread-7",
            "data-plane-kafka-network-thread-1-ListenerName(INTERNAL)-SASL_SSL-3",
            "ReplicaFetcherThread-0-2",
            "remote-log-reader12",
        ] {
            assert_eq!(thread_name(name).as_deref(), Some(name));
        }
        for (name, shown) in [
            ("hunter2-worker-1", None),
            ("kafka-hunter2-thread", None),
            ("main hunter2", None),
            ("Thread-4111111111111111", None),
            ("pool-1-thread-2 for hunter2", Some("pool-1-thread-2…")),
            ("hunter2-StreamThread-1", Some("…-StreamThread-1")),
            ("kafka-network-thread-1-ListenerName(hunter2)", Some("kafka-network-thread-1…")),
            (
                "kafka-producer-network-thread | connector-producer-hunter2-0",
                Some("kafka-producer-network-thread | connector-producer…"),
            ),
        ] {
            assert_eq!(thread_name(name).as_deref(), shown);
        }
    }

    #[test]
    fn text_is_cut_before_a_secret() {
        for text in [
            "a password=\"x hunter2\";",
            "{\"api_key\": \"hunter2\"}",
            "s3://me:hunter2@example.test",
            "redis://:hunter2@example.test",
            "https://hunter2@example.test",
            "amqp://me:a/hunter2@example.test",
            "mongodb://me:hunter2",
            "jdbc:oracle:thin:me/hunter2@example.test",
            "url?password%3Dhunter2",
            "--password hunter2",
            "密码：hunter2",
            "user_admin='hunter2'",
        ] {
            assert!(!redact(text).contains("hunter2"), "{text}");
        }
        let plain = "Cannot reserve 5 bytes (allocated: 1, limit: 2) PLAINTEXT://host:9092,B://:1,C://[::a]:2,D://h:${PORT}";
        assert_eq!(redact(plain), plain);
    }
}
