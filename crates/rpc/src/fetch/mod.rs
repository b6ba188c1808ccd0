//! Fetch code that consumers, replica fetchers and the metadata observer share: the response decoder, the fetch session's
//! epoch and the fetch timeout.

mod session;
mod stream;
mod tags;
mod watchdog;

pub use session::SessionEpoch;
pub use stream::{PartitionHeader, ResponseStream};
pub use tags::PartitionTags;
pub use watchdog::Watchdog;
