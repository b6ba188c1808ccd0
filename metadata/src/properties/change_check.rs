//! A server's own check of dynamic configs, for what this crate cannot judge, such as a key store's file.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use super::BrokerConfig;

type Check = dyn Fn(&BrokerConfig, &BrokerConfig) -> Result<(), String> + Send + Sync;

/// Takes the current and the proposed configuration, and says why the change is refused.
pub(super) struct ChangeCheck(pub(super) AssertUnwindSafe<Arc<Check>>);

impl Clone for ChangeCheck {
    fn clone(&self) -> Self {
        ChangeCheck(AssertUnwindSafe(Arc::clone(&self.0)))
    }
}

impl fmt::Debug for ChangeCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ChangeCheck")
    }
}
