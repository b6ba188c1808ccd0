//! Tests that weir accepts the same clients, under the same user names, as the JDK and Kafka's own classes, which run in one
//! JVM.
//!
//! `WEIR_ORACLE_CLASSPATH` must name directories of Kafka's jars, of which the last is used. The tests need openssl.

mod chains;
mod oracle;
mod rules;
mod tokens;
