//! Calls the interface in `wit/recovery.wit`.

use dayfly_common::storage::recovery::BootstrappedState;
use wasmtime::component::{ComponentNamedList, Lower};

use super::{Instance, function};

impl BootstrappedState for Instance {
    fn has_writer(&mut self, part_key: Option<&str>) -> bool {
        self.confirms("has-writer", (part_key,))
    }

    fn has_seen(&mut self, chunk: &[u8]) -> bool {
        self.confirms("has-seen", (chunk,))
    }
}

impl Instance {
    /// Calls a predicate. It is false if the component lacks the export, or if the call fails.
    fn confirms<P: ComponentNamedList + Lower>(&mut self, name: &str, parameters: P) -> bool {
        let Some(export) = function(&mut self.store, &self.instance, "dayfly:replica/recovery@0.1.0", name) else {
            return false;
        };
        self.call(|store, _| Ok(export.typed::<P, (bool,)>(&*store)?.call(store, parameters)?.0)) == Ok(true)
    }
}
