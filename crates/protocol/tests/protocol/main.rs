//! The message codec against its schema and against Apache Kafka's classes.

mod fuzz_corpus;
mod oracle;
mod schema;
