//! The broker: listeners, request handlers and the wiring between the crates below.
//!
//! The top-level modules are layers, and each uses only those after it (`tests/broker/layers.rs`): `server`, `http`, `api`,
//! `broker`, `security`, `cluster`, `coordinators`, `replica`, `net`, `telemetry`, `runtime`, `plan`.

mod api;
mod broker;
mod cluster;
mod coordinators;
pub mod fuzz;
mod http;
mod net;
pub mod plan;
mod replica;
mod runtime;
mod security;
mod server;
mod share;
mod telemetry;

pub use runtime::failure::log_panics;
pub use runtime::threads::runtime;
pub use security::tls::check_tls;
pub use server::takeover;
pub use server::{
    BackupSource, BackupTarget, BudgetFit, Server, ServerError, SoleVoter, alter_scram_credentials_offline,
    check_memory_limit, check_remote_store, durability, fit_budget, is_provider_misconfigured,
    memory_limit_bytes, ownership_warnings, plan_of, query_java_providers, restrict_umask, startup_plan,
};
pub use telemetry::advice::{SET_BUDGET, SET_PROPERTY};
pub use telemetry::log_levels::control_log_levels;
pub use telemetry::progress::observe_progress;
