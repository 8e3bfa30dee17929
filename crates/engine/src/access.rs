//! Cluster keys and the checking of access tokens (`wit/access.wit`).

use std::sync::{Mutex, PoisonError};

use crate::contract::{Request, Response};
use crate::instance::Instance;
pub use crate::keys::{Keys, Pass};
use crate::lost::Lost;
use crate::runtime::Runtime;
use crate::world::SystemWorld;

/// Checks access tokens in a dedicated component instance, so that a rejected request neither wakes
/// a replica nor waits for one.
#[derive(Debug)]
pub struct Gate {
    runtime: Runtime,
    instance: Mutex<Option<Instance>>,
}

impl Gate {
    /// Creates an access token checker, or returns `None` if the runtime has no token keys. The
    /// checker's component instance counts towards the runtime's instance limit.
    pub fn of(runtime: &Runtime) -> Option<Self> {
        runtime.keys().token_keys.is_some().then(|| Self { runtime: runtime.clone(), instance: Mutex::default() })
    }

    /// Calls `access.check`. On an error the request must be rejected, and the next check uses a
    /// fresh instance.
    pub fn check(&self, request: &Request) -> Result<Result<Pass, Response>, Lost> {
        let mut slot = self.instance.lock().unwrap_or_else(PoisonError::into_inner);
        let instance = match &mut *slot {
            Some(instance) => instance,
            None => slot.insert(self.runtime.instantiate(SystemWorld)?),
        };
        instance.check(request).inspect_err(|_| *slot = None)
    }
}
