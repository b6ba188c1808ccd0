//! The clients against a scripted cluster, which produces on demand the faults that a real one produces rarely.

mod admin;
mod broker;
mod consumer;
mod files;
mod fuzz_corpus;
mod groups;
mod groups_kip848;
mod identity;
#[path = "../common/member.rs"]
mod member;
mod memory;
mod old_metadata;
mod producer;
mod rebalances;
mod tokens;
mod transactions;
mod warnings;
