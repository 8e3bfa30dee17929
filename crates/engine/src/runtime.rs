//! Compiles the component once, or maps what was compiled ahead of time, and makes any number of instances of it.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use wasmtime::Engine;
use wasmtime::component::{Component, Linker};

use crate::artefact::{Artefact, CODE_FILE, HASH_FILE};
#[cfg(feature = "compiler")]
use crate::cache;
use crate::contract::ReplicaPre;
use crate::guest::Guest;
use crate::imports;
use crate::instance::Instance;
use crate::keys::Keys;
use crate::limits::{KeyLimits, Limits};
use crate::lost::Lost;
use crate::runtime_error::RuntimeError;
use crate::stopwatch::Ticker;
#[cfg(feature = "compiler")]
use crate::target::Target;
use crate::world::{SystemWorld, World};

/// A compiled component, and room for its instances. Cheap to clone: clones are the same runtime.
#[derive(Clone)]
pub struct Runtime {
    shared: Arc<Shared>,
    keys: Arc<Keys>,
    key_limits: KeyLimits,
}

struct Shared {
    pre: ReplicaPre<Guest>,
    engine: Engine,
    component_hash: String,
    limits: Limits,
    ticker: Ticker,
}

impl fmt::Debug for Runtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runtime").field("component", &self.shared.component_hash).finish_non_exhaustive()
    }
}

impl Runtime {
    /// Compiles a component, which takes seconds on a small machine. The machine code stays in the user's folder for caches
    /// (`$XDG_CACHE_HOME/dayfly`, `~/.cache/dayfly`), where the next start finds it. [`Runtime::precompile`] makes it for
    /// hosts without a compiler.
    #[cfg(feature = "compiler")]
    pub fn new(component: &[u8], limits: Limits) -> Result<Self, RuntimeError> {
        limits.check()?;
        let engine = limits.compiler(Target::Host)?;
        let hash = crate::artefact::hash_hex(component);
        let compiled = match cache::folder_of_user() {
            Some(folder) => cache::component(&engine, component, &hash, &folder),
            None => Component::new(&engine, component),
        };
        let compiled = compiled.map_err(|error| RuntimeError::Compile(format!("{error:#}")))?;
        Self::assemble(engine, &compiled, hash, limits)
    }

    /// Compiles a component to an artefact for [`Runtime::map`] with the same limits, on a processor of this target.
    /// Other limits do as long as they lay memories out alike: as many instances as fit 64 TiB with 4 GiB each, or the
    /// same `memory_bytes`.
    #[cfg(feature = "compiler")]
    pub fn precompile(component: &[u8], limits: Limits, target: Target) -> Result<Artefact, RuntimeError> {
        limits.check()?;
        let code = limits
            .compiler(target)?
            .precompile_component(component)
            .map_err(|error| RuntimeError::Compile(format!("{error:#}")))?;
        Ok(Artefact { component_hash: crate::artefact::hash_hex(component), code })
    }

    /// Maps what [`Artefact::write`] left in this folder; takes less than a millisecond, and needs no compiler. Pages of
    /// the code are read from the file when they are first used.
    ///
    /// # Safety
    ///
    /// An artefact is machine code and runs as such: it must come from [`Runtime::precompile`], unchanged. Whether
    /// version, configuration and the processor fit it is checked; what it does is not. Nor may anybody write to the
    /// file as long as the runtime or an instance is there, since the code that runs would change; to replace the file
    /// by another, as [`Artefact::write`] does, is harmless.
    ///
    /// # Errors
    /// [`RuntimeError::Artefact`]: a file is missing, broken, or made for something else.
    pub unsafe fn map(folder: &Path, limits: Limits) -> Result<Self, RuntimeError> {
        limits.check()?;
        let refuse =
            |file: &str, reason: String| RuntimeError::Artefact(format!("{}: {reason}", folder.join(file).display()));
        let hash = Artefact::hash_in(folder).map_err(|error| refuse(HASH_FILE, error.to_string()))?;
        let engine = limits.engine()?;
        // SAFETY: the caller vouches for the file.
        let compiled = unsafe { Component::deserialize_file(&engine, folder.join(CODE_FILE)) }.map_err(|error| {
            let reason = format!(
                "the file is corrupt, or was compiled by another version, for another CPU, or for a memory layout \
                 other than the requested one ({}); precompile it again: {error:#}",
                limits.layout()
            );
            refuse(CODE_FILE, reason)
        })?;
        Self::assemble(engine, &compiled, hash, limits)
    }

    fn assemble(
        engine: Engine,
        component: &Component,
        component_hash: String,
        limits: Limits,
    ) -> Result<Self, RuntimeError> {
        let contract = |error: wasmtime::Error| RuntimeError::Contract(format!("{error:#}"));
        let mut linker = Linker::new(&engine);
        imports::add_to_linker(&mut linker).map_err(contract)?;
        let pre = ReplicaPre::new(linker.instantiate_pre(component).map_err(contract)?).map_err(contract)?;
        let ticker = Ticker::start(&engine);
        let shared = Arc::new(Shared { pre, engine, component_hash, limits, ticker });
        Ok(Self { shared, keys: Arc::default(), key_limits: KeyLimits::default() })
    }

    /// The SHA-256 of the component's bytes as 64 hex digits; belongs into `config.component-hash`.
    pub fn component_hash(&self) -> &str {
        &self.shared.component_hash
    }

    /// The same runtime, whose instances have these keys. An error says what is wrong with them.
    pub fn with_keys(&self, keys: Keys) -> Result<Self, String> {
        let runtime = Self { keys: Arc::new(keys), ..self.clone() };
        runtime.instantiate(SystemWorld).map_err(|lost| lost.detail)?;
        Ok(runtime)
    }

    /// The same runtime, whose instances have these limits for idempotency keys. Limits that are
    /// out of bounds make [`Self::instantiate`] fail.
    pub fn with_key_limits(self, key_limits: KeyLimits) -> Self {
        Self { key_limits, ..self }
    }

    pub(crate) fn keys(&self) -> &Keys {
        &self.keys
    }

    /// What instances may use.
    pub fn limits(&self) -> Limits {
        self.shared.limits
    }

    /// Makes an instance that sees this world. It fails where all [`Limits::instances`] are in use.
    pub fn instantiate(&self, world: impl World + 'static) -> Result<Instance, Lost> {
        self.shared.ticker.check();
        let mut instance = Instance::new(&self.shared.engine, &self.shared.pre, self.shared.limits, Box::new(world))?;
        if self.keys.token_keys.is_some() || self.keys.cluster_keys.is_some() {
            instance.set_keys(&self.keys)?;
        }
        if self.key_limits != KeyLimits::default() {
            instance.limit_keys(self.key_limits)?;
        }
        Ok(instance)
    }
}
