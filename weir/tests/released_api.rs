//! Compiles only while the released public API of every library crate is intact; nothing here runs.
//!
//! `tests/compat/record_api.py` generates the included files. An error in one of them is a breaking change: fix the crate.

#![allow(
    unused,
    deprecated,
    irrefutable_let_patterns,
    clippy::all,
    reason = "generated code that is only type-checked"
)]

use std::panic::{RefUnwindSafe, UnwindSafe};

trait Auto {}
impl<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe> Auto for T {}

const fn is<T>(value: T) {
    std::mem::forget(value);
}

/// Gives items a scope of their own.
macro_rules! pin {
    ($($item:item)*) => {
        const _: () = {
            $($item)*
        };
    };
}

/// Matches on every variant and field. `[..]` and `; _` mark those that were released as non-exhaustive.
macro_rules! shape {
    ($value:ident: $($($name:ident)::+ {$($field:tt: $field_type:ty),*} $([$more:tt])?),* $(; $other:tt)?) => {
        match $value {
            $($($name)::+ { $($field: _,)* $($more)? } => {
                use $($name)::+ as Arm;
                $(let Arm { $field: field, .. } = $value else { return };
                is::<*const $field_type>(field);)*
            })*
            $($other => {})?
        }
    };
}

include!("../../tests/compat/api/weir_broker.pins");
include!("../../tests/compat/api/weir_budget.pins");
include!("../../tests/compat/api/weir_client.pins");
include!("../../tests/compat/api/weir_coordinator.pins");
include!("../../tests/compat/api/weir_doctor.pins");
include!("../../tests/compat/api/weir_jvm.pins");
include!("../../tests/compat/api/weir_metadata.pins");
include!("../../tests/compat/api/weir_net.pins");
include!("../../tests/compat/api/weir_protocol.pins");
include!("../../tests/compat/api/weir_replication.pins");
include!("../../tests/compat/api/weir_rpc.pins");
include!("../../tests/compat/api/weir_storage.pins");
include!("../../tests/compat/api/weir_tier.pins");
