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

/// Declares items in an anonymous scope, so that their names do not collide.
macro_rules! pin {
    ($($item:item)*) => {
        const _: () = {
            $($item)*
        };
    };
}

/// Compiles only if a type still has all the listed variants and fields. `[..]` marks a list of fields, and `; _` a list of
/// variants, that was released as non-exhaustive.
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
include!("../../tests/compat/api/weir_queue.pins");
include!("../../tests/compat/api/weir_replication.pins");
include!("../../tests/compat/api/weir_rpc.pins");
include!("../../tests/compat/api/weir_storage.pins");
include!("../../tests/compat/api/weir_tier.pins");
