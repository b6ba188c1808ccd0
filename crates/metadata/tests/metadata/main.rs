//! Properties, metadata records and the image, compared with Apache Kafka's.

mod dynamic_references;
mod fuzz_corpus;
mod java_text;
mod kafka_configs;
mod kafka_log;
mod kafka_releases;
mod oracle;
mod properties_are_read;
mod properties_page;
mod property_files;
