//! Compiles the replica component, or loads precompiled code, and creates instances of it.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use wasmtime::Engine;
use wasmtime::component::{Component, Linker};

use crate::artefact::{Artefact, CODE_FILE, HASH_FILE};
#[cfg(feature = "compiler")]
use crate::cache;
use crate::contract::ReplicaPre;
use crate::guest::InstanceData;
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

/// A compiled component with a pool of instance slots. Clones are cheap and share the same pool.
#[derive(Clone)]
pub struct Runtime {
    shared: Arc<CompiledRuntime>,
    keys: Arc<Keys>,
    key_limits: KeyLimits,
    pub(crate) is_confirm_strict: bool,
}

struct CompiledRuntime {
    pre: ReplicaPre<InstanceData>,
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
    /// Compiles a component, which takes seconds on a small machine. The machine code is cached for
    /// later starts in `$XDG_CACHE_HOME/dayfly` or `~/.cache/dayfly`. For hosts without a compiler,
    /// use [`Runtime::precompile`]. Code that is [bundled](crate::bundled) with the executable is
    /// used if it matches the component.
    #[cfg(feature = "compiler")]
    pub fn new(component: &[u8], limits: Limits) -> Result<Self, RuntimeError> {
        Self::with_compile_notice(component, limits, || {})
    }

    /// Like [`Runtime::new`], but first calls `notify` if the component has to be compiled.
    #[cfg(feature = "compiler")]
    pub fn with_compile_notice(component: &[u8], limits: Limits, notify: impl FnOnce()) -> Result<Self, RuntimeError> {
        limits.check()?;
        let engine = limits.compiler(Target::Host)?;
        let hash = crate::artefact::hash_hex(component);
        if let Some(bundled) = crate::bundled::component(&engine, &hash) {
            return Self::assemble(engine, &bundled, hash, limits);
        }
        let compile = || {
            notify();
            Component::new(&engine, component)
        };
        let compiled = match cache::user_cache_directory() {
            Some(directory) => cache::component(&engine, &hash, &directory, compile),
            None => compile(),
        };
        let compiled = compiled.map_err(|error| RuntimeError::Compile(format!("{error:#}")))?;
        Self::assemble(engine, &compiled, hash, limits)
    }

    /// Compiles a component for `target`, to be loaded later with [`Runtime::map`].
    ///
    /// The limits passed here and to `map` must result in the same memory layout. That is the case
    /// if both allow at most about 16,000 instances (64 TiB at 4 GiB each), or if both allow more
    /// and have the same `memory_bytes`.
    #[cfg(feature = "compiler")]
    pub fn precompile(component: &[u8], limits: Limits, target: Target) -> Result<Artefact, RuntimeError> {
        limits.check()?;
        let code = limits
            .precompiler(target)?
            .precompile_component(component)
            .map_err(|error| RuntimeError::Compile(format!("{error:#}")))?;
        Ok(Artefact { component_hash: crate::artefact::hash_hex(component), code })
    }

    /// Memory-maps a precompiled component written by [`Artefact::write`]. This takes less than a
    /// millisecond and needs no compiler. Code pages are read from the file on first use.
    ///
    /// # Safety
    ///
    /// The file is executed as native code, so it must be the unmodified output of
    /// [`Runtime::precompile`]. Its version, configuration and CPU requirements are checked, but
    /// its code is not. The file must not be modified while the runtime or any instance exists.
    /// Replacing it by a rename, as [`Artefact::write`] does, is safe.
    ///
    /// # Errors
    /// Returns [`RuntimeError::Artefact`] if a file is missing, corrupt or incompatible.
    pub unsafe fn map(directory: &Path, limits: Limits) -> Result<Self, RuntimeError> {
        limits.check()?;
        let refuse = |file: &str, reason: String| {
            RuntimeError::Artefact(format!("{}: {reason}", directory.join(file).display()))
        };
        let hash = Artefact::hash_in(directory).map_err(|error| refuse(HASH_FILE, error.to_string()))?;
        let engine = limits.engine()?;
        // SAFETY: the caller guarantees that the file is unmodified output of `precompile`.
        let compiled = unsafe { Component::deserialize_file(&engine, directory.join(CODE_FILE)) }.map_err(|error| {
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
        let shared = Arc::new(CompiledRuntime { pre, engine, component_hash, limits, ticker });
        Ok(Self { shared, keys: Arc::default(), key_limits: KeyLimits::default(), is_confirm_strict: false })
    }

    /// Returns the SHA-256 of the component as 64 hex digits, for use as `config.component-hash`.
    pub fn component_hash(&self) -> &str {
        &self.shared.component_hash
    }

    /// Returns a copy of the runtime whose instances use these keys, or an error message if the
    /// keys are invalid.
    pub fn with_keys(&self, keys: Keys) -> Result<Self, String> {
        let runtime = Self { keys: Arc::new(keys), ..self.clone() };
        runtime.instantiate(SystemWorld).map_err(|lost| lost.detail)?;
        Ok(runtime)
    }

    /// Returns the runtime with these limits for idempotency keys. Limits that are out of bounds
    /// make [`Self::instantiate`] fail.
    pub fn with_key_limits(self, key_limits: KeyLimits) -> Self {
        Self { key_limits, ..self }
    }

    /// Returns the runtime whose replicas, if `is_strict`, reject a write that asks for a weaker
    /// confirmation than [`crate::ReplicaOptions::confirm`].
    pub fn with_strict_confirm(self, is_strict: bool) -> Self {
        Self { is_confirm_strict: is_strict, ..self }
    }

    pub(crate) fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Returns the resource limits of the instances.
    pub fn limits(&self) -> Limits {
        self.shared.limits
    }

    /// Creates an instance that gets its time and randomness from `world`. Fails if all
    /// [`Limits::instances`] slots are in use.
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
