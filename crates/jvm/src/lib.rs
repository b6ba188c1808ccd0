//! Supervises the child JVMs that run Kafka's controller, RemoteStorageManager plug-ins and config providers. Internal to
//! weir.
//!
//! A child runs the classes of `java/` on the operator's Kafka jars. Its standard input is a socket that only this process
//! has, and carries its properties and all calls. It never outlives this process, and a supervised child is restarted when it
//! ends.

mod faults;
mod files;
mod frame;
mod launch;
mod option_files;
mod options;
mod output;
mod process;
mod providers;
mod report;
mod session;
mod supervisor;

pub use faults::names_unusable_class;
pub use frame::{MAX_PAYLOAD_BYTES, Response, Status, fuzz_child_response, put_bytes};
pub use launch::{Installation, Launch, Program, memory_bytes};
pub use option_files::fuzz_option_file;
pub use options::is_agent_option;
pub use providers::{ProvidedValues, ProviderQuery, cancel_provider_queries, query_providers};
pub use report::{Denial, Metrics};
pub use session::Session;
pub use supervisor::{Health, Supervisor};
