//! Tiered storage (KIP-405): remote stores, object layout and the disk cache.

pub mod cache;
pub mod store;
