//! Recognizes the failures of a child JVM that no restart can fix.

/// Follows the name of a config provider's class that was not found.
pub(crate) const MISSING_CLASS: &str = "is neither in kafka.libs nor on the CLASSPATH";

/// The texts by which a child reports a class that is missing, is for a newer Java, or is not of the kind that it was named as.
const SIGNS: [&str; 7] = [
    MISSING_CLASS,
    "java.lang.ClassNotFoundException",
    "java.lang.UnsupportedClassVersionError",
    "java.lang.InstantiationException",
    "java.lang.NoSuchMethodException",
    "does not implement org.apache.kafka.",
    "cannot be cast to class org.apache.kafka.server.log.remote.storage.RemoteStorageManager",
];

/// Whether `message`, which includes the error of a config provider or a storage plug-in, says that its class cannot be used.
pub fn names_unusable_class(message: &str) -> bool {
    SIGNS.iter().any(|sign| message.contains(sign))
}
