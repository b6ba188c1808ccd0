//! Turns a cause into fixes with values, and tries each against the model before it is printed.

mod common;
pub(crate) mod explanation;
pub(crate) mod fix;
pub(crate) mod sizing;
pub(crate) mod trial;

pub(crate) use crate::catalog::{CACHE_CAP, CONTAINER, DIRECT, HEAP, NATIVE};
pub(crate) use common::*;
pub use fix::Fix;
pub(crate) use fix::{CAPTURE, DUMP, To};
