//! Decides what is at fault: the holder or the allocation, the pipeline that it is a part of, and the client behind it.
//! Nothing here knows a fix.

pub(crate) mod describe;
pub(crate) mod entries;
pub(crate) mod fetches;
pub(crate) mod heap;
pub(crate) mod pipeline;
pub(crate) mod place;
pub(crate) mod response;
