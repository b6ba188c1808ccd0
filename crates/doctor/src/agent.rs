//! What the doctor knows about `weir-agent.jar`: whether its I/O window is on, and what it bounds.

pub use crate::evidence::STATUS_HEADER;
pub use crate::model::agent::{WINDOW_BYTES, WINDOW_PROPERTY, heap_caution, window, windowed};
