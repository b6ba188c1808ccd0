//! The names of Java classes and of settings, as the table, the evidence and the fixes spell them.

use crate::pattern::pattern;

pub(crate) const HEAP: &str = "-Xmx";
pub(crate) const DIRECT: &str = "-XX:MaxDirectMemorySize";
pub(crate) const CACHE_CAP: &str = "jdk.nio.maxCachedBufferSize";
pub(crate) const CONTAINER: &str = "container";
/// The bound that a library gets for its native memory.
pub(crate) const NATIVE: &str = "native";
/// The option that limits a broker's large requests and remote reads.
pub(crate) const HEAP_OPTION: &str = "-javaagent:weir-agent.jar=heap";
/// The system property that limits all consumers of a JVM, as a hard or a soft limit.
pub(crate) const CONSUMER_LIMIT: &str = "weir.memory";
/// The option that limits the fetches and the producers' buffers of an application, and slows its consumers in a full heap.
pub(crate) const MEMORY_OPTION: &str = "-javaagent:weir-agent.jar=memory";

/// Whether a broker property is an input of the memory estimates.
pub fn affects_memory(name: &str) -> bool {
    pattern!(
        r"^(?:listener\.name\.[^.]+\.)?(?:listeners|num\.(?:network\.threads|io\.threads|replica\.fetchers)",
        r"|(?:socket\.request|message|fetch|replica\.fetch(?:\.response)?)\.max\.bytes|queued\.max\.request(?:s|\.bytes)",
        r"|remote\.log\.(?:reader\.threads|storage\.system\.enable)|log\.cleaner\.(?:enable|threads|(?:io|dedupe)\.buffer\.size))$",
    )
    .is_match(name)
}

/// A class's name without its package.
pub(crate) fn short(class: &str) -> &str {
    class.rsplit('.').next().unwrap_or(class)
}

/// Removes the Java package name from one step of a reference path.
pub(crate) fn short_step(step: &str) -> String {
    let (words, name) = step.split_at(step.rfind(' ').map_or(0, |blank| blank + 1));
    let start = name.rmatch_indices('.').nth(1).map_or(0, |(dot, _)| dot + 1);
    format!("{words}{}", &name[start..])
}

/// Whether a class is Kafka's own.
pub(crate) fn is_kafka(class: &str) -> bool {
    class.starts_with("kafka.") || class.contains("org.apache.kafka.")
}

/// Whether a class is a part of the JDK, or a collection of Scala.
pub(crate) fn is_jdk(class: &str) -> bool {
    ["java.", "javax.", "jdk.", "sun.", "com.sun.", "scala.collection."]
        .iter()
        .any(|begin| class.starts_with(begin))
}

/// The framework that a class or a field belongs to, if that framework creates Kafka clients by itself.
pub(crate) fn framework(name: &str) -> Option<&'static str> {
    const PACKAGES: [(&str, &str); 17] = [
        ("org.springframework.kafka.", "Spring Kafka"),
        ("reactor.kafka.", "Reactor Kafka"),
        ("io.smallrye.reactive.messaging.kafka.", "SmallRye Reactive Messaging"),
        ("io.micronaut.configuration.kafka.", "Micronaut Kafka"),
        ("io.vertx.kafka.", "Vert.x"),
        ("org.apache.camel.component.kafka.", "Camel"),
        ("org.apache.flink.connector.kafka.", "Flink"),
        ("org.apache.flink.streaming.connectors.kafka.", "Flink"),
        ("org.apache.spark.sql.kafka010.", "Spark"),
        ("org.apache.beam.sdk.io.kafka.", "Beam"),
        ("akka.kafka.", "Alpakka Kafka"),
        ("org.apache.pekko.kafka.", "Pekko Connectors"),
        ("fs2.kafka.", "FS2 Kafka"),
        ("zio.kafka.", "ZIO Kafka"),
        ("io.confluent.kafkarest.", "Confluent REST Proxy"),
        ("org.apache.kafka.connect.runtime.", "Kafka Connect"),
        ("org.apache.kafka.streams.", "Kafka Streams"),
    ];
    PACKAGES.into_iter().find(|(package, _)| name.starts_with(package)).map(|(_, framework)| framework)
}

/// Whether a field is one of the tables that the JDK keeps for the application's classes and jars.
pub(crate) fn is_jvm_table(field: &str) -> bool {
    pattern!(
        r"^(?:JVM roots|java\.lang\.(?:System\.bootLayer|Module|ClassLoader\.|Class[.$]|invoke\.|module\.)|java\.util\.(?:zip\.ZipFile|jar\.)",
        r"|java\.net\.URLClassLoader|java\.time\.zone\.|jdk\.internal\.(?:loader|module)\.|sun\.(?:util\.|misc\.URLClassPath))",
    )
    .is_match(field)
}

/// The part of a field's package that names its project, such as `org.h2` or `reactor`. `None` in the default package.
pub(crate) fn package_root(field: &str) -> Option<&str> {
    let package = field.rsplitn(3, '.').nth(2)?;
    let root = pattern!(r"^(?:(?:org\.apache|(?:com|io)\.github|com|org|net|dev|[a-z]{2})\.)?[^.]+");
    root.find(package).map(|root| root.as_str())
}
