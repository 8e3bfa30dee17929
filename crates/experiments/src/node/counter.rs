//! Counts the CRDT entries in frames, for the traffic metrics. Hosts cannot decode frames, so
//! separate component instances that are not part of the cluster do the counting.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use dayfly_engine::contract::Config;
use dayfly_engine::{Instance, Runtime, VirtualClock, VirtualWorld};

#[derive(Clone)]
pub struct FrameElementCounter {
    runtime: Runtime,
    config: Config,
    /// Pool of unused instances. It grows to the largest number of concurrent `count` calls.
    idle: Arc<Mutex<Vec<Instance>>>,
}

impl fmt::Debug for FrameElementCounter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Counter").finish_non_exhaustive()
    }
}

impl FrameElementCounter {
    pub fn new(runtime: Runtime, config: &Config) -> Self {
        let config = Config { name: Some("counter".to_owned()), bootstrap_ms: 0, ..config.clone() };
        Self { runtime, config, idle: Arc::default() }
    }

    pub fn count(&self, body: &[u8]) -> Result<u64, String> {
        let idle = || self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = idle().pop();
        let mut instance = match taken {
            Some(instance) => instance,
            None => self.start()?,
        };
        let elements = instance.elements(body).map_err(|lost| lost.to_string())?;
        idle().push(instance);
        elements.ok_or_else(|| {
            "cannot count the CRDT elements in a replication message: the Wasm component could not decode it".to_owned()
        })
    }

    fn start(&self) -> Result<Instance, String> {
        let world = VirtualWorld::new(VirtualClock::at_ms(0), 0);
        let mut instance = self.runtime.instantiate(world).map_err(|lost| lost.to_string())?;
        instance.start(&self.config).map_err(|error| error.to_string())?;
        Ok(instance)
    }
}
