//! Tiered storage (KIP-405): remote stores, object layout and the disk cache.

pub mod cache;
pub mod fuzz;
pub mod layout;
pub mod metadata;
pub mod segment;
pub mod store;
