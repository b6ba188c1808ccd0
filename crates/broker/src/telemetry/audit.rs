//! The log's record of administrative changes. Unlike warnings about clients, these lines are never suppressed.

use std::net::IpAddr;

use weir_net::{ConnectionState, Principal};

/// The client that asked for a change.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) principal: Principal,
    pub(crate) address: IpAddr,
}

impl Caller {
    pub(crate) fn of(connection: &ConnectionState) -> Self {
        Caller { principal: connection.principal(), address: connection.peer.ip().to_canonical() }
    }
}

/// Logs a change: an `Option<&Caller>`, the message and its fields. Pass a client's text as `str` or with `?`, which escapes it.
macro_rules! audit {
    ($caller:expr, $message:expr, $($field:tt)+) => {{
        let caller: Option<&$crate::telemetry::audit::Caller> = $caller;
        tracing::info!(
            target: "weir::changes",
            {
                $($field)+,
                by = caller.map(|it| it.principal.as_str()),
                from = caller.map(|it| tracing::field::display(it.address))
            },
            "{}",
            $message
        )
    }};
}

pub(crate) use audit;
