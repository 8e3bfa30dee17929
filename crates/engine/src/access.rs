//! The checking of access tokens (`wit/access.wit` and `wit/identity.wit`).

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dayfly_common::jwks::{JwksCache, JwksStep, WAIT_MS, load_error};
use dayfly_common::settings::{JwksSource, ProviderSettings};
use dayfly_runtime::replica::Replica as _;

use crate::contract::{Pass, Request, Response};
use crate::instance::{Instance, not_started};
pub use crate::keys::Keys;
use crate::lost::Lost;
use crate::runtime::Runtime;
use crate::world::{SystemWorld, system_now_ms};

/// Checks access tokens in a dedicated component instance, so that a rejected request neither wakes
/// a replica nor waits for one.
#[derive(Debug)]
pub struct Gate(Arc<Mutex<AccessGateState>>);

/// The I/O for an identity provider's keys. The `jwks` module has the standard implementation.
#[derive(Clone, Copy, Debug)]
pub struct JwksLoader {
    /// Returns the text of a JWKS. It may block.
    pub fetch: fn(&JwksSource) -> Result<String, String>,
    /// Logs the reason why the keys could not be refreshed.
    pub report: fn(&str),
}

#[derive(Debug)]
struct AccessGateState {
    runtime: Runtime,
    instance: Option<Instance>,
    provider: Option<GateProvider>,
}

#[derive(Debug)]
struct GateProvider {
    settings: ProviderSettings,
    loader: JwksLoader,
    cache: JwksCache,
}

impl Gate {
    /// Creates an access token checker, or returns `None` if the runtime has no token keys. The
    /// checker's component instance counts towards the runtime's instance limit.
    pub fn of(runtime: &Runtime) -> Option<Self> {
        let state = || AccessGateState { runtime: runtime.clone(), instance: None, provider: None };
        runtime.keys().token_keys.is_some().then(|| Self(Arc::new(Mutex::new(state()))))
    }

    /// Like [`Self::of`], but also accepts the tokens of an identity provider, if one is given.
    ///
    /// # Errors
    /// Fails if the settings or a local JWKS are invalid. A URL is not fetched yet, so that a
    /// replica can start while the provider is down.
    pub fn with_provider(
        runtime: &Runtime,
        settings: Option<ProviderSettings>,
        loader: JwksLoader,
    ) -> Result<Option<Self>, String> {
        let Some(settings) = settings else { return Ok(Self::of(runtime)) };
        let local_jwks = (!matches!(settings.jwks, JwksSource::Url(_))).then(|| (loader.fetch)(&settings.jwks));
        let provider = GateProvider { cache: JwksCache::new(settings.refresh_ms), settings, loader };
        let mut state = AccessGateState { runtime: runtime.clone(), instance: None, provider: Some(provider) };
        state.instance = Some(state.instantiate().map_err(|lost| lost.detail)?);
        if let Some(fetched) = local_jwks {
            state.finish_fetch(fetched).map_err(|reason| load_error(&reason))?;
        }
        Ok(Some(Self(Arc::new(Mutex::new(state)))))
    }

    /// Calls `access.check`, fetching the identity provider's keys if the token needs them. On an
    /// error the request must be rejected, but may be retried.
    pub async fn authorize(&self, request: &Request) -> Result<Result<Pass, Response>, String> {
        loop {
            let fetch = {
                let mut state = lock(&self.0);
                match state.check(request).map_err(|lost| lost.to_string())? {
                    (checked, JwksStep::Proceed) => return Ok(checked),
                    (_, JwksStep::Unavailable(reason)) => return Err(reason),
                    (_, JwksStep::Fetch) => state.provider.as_mut().map(|provider| self.spawn_fetch(provider)),
                    (_, JwksStep::Wait) => None,
                }
            };
            match fetch {
                Some(task) => task.await.map_err(|error| load_error(&error.to_string()))?,
                None => Box::pin(tokio::time::sleep(Duration::from_millis(WAIT_MS))).await,
            }
        }
    }

    /// Starts a fetch. The task records its own result, since the client may disconnect meanwhile.
    fn spawn_fetch(&self, provider: &mut GateProvider) -> tokio::task::JoinHandle<()> {
        provider.cache.begin_fetch(system_now_ms());
        let (state, loader, source) = (Arc::clone(&self.0), provider.loader, provider.settings.jwks.clone());
        tokio::task::spawn_blocking(move || {
            let fetched = (loader.fetch)(&source);
            let result = lock(&state).finish_fetch(fetched);
            result.unwrap_or_else(|reason| (loader.report)(&reason));
        })
    }
}

fn lock(state: &Mutex<AccessGateState>) -> MutexGuard<'_, AccessGateState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl AccessGateState {
    fn check(&mut self, request: &Request) -> Result<(Result<Pass, Response>, JwksStep), Lost> {
        let checked = self.call(|instance| instance.check(request))?;
        let verified =
            if self.provider.is_some() { self.call(|it| it.checked(|it| it.provider_verified()))? } else { None };
        let step = match self.provider.as_ref().zip(verified) {
            Some((provider, is_verified)) => provider.cache.step(is_verified, system_now_ms()),
            None => JwksStep::Proceed,
        };
        Ok((checked, step))
    }

    fn finish_fetch(&mut self, fetched: Result<String, String>) -> Result<(), String> {
        let result = fetched.and_then(|json| {
            self.call(|it| it.checked(|it| it.set_jwks(&json))).map_err(|lost| lost.to_string())??;
            Ok(json)
        });
        if let Some(provider) = &mut self.provider {
            provider.cache.finish_fetch(result.clone(), system_now_ms());
        }
        result.map(drop)
    }

    /// Runs `call` on the instance. After an error, the next call uses a fresh instance.
    fn call<T>(&mut self, call: impl FnOnce(&mut Instance) -> Result<T, Lost>) -> Result<T, Lost> {
        let instance = match &mut self.instance {
            Some(instance) => instance,
            None => self.instance.insert(self.instantiate()?),
        };
        call(instance).inspect_err(|_| self.instance = None)
    }

    fn instantiate(&self) -> Result<Instance, Lost> {
        let mut instance = self.runtime.instantiate(SystemWorld)?;
        if let Some(provider) = &self.provider {
            // The runtime skips this call if it has no keys, but `Instance::check` depends on it.
            instance.set_keys(self.runtime.keys())?;
            let ProviderSettings { issuer, audiences, rules, claim, .. } = &provider.settings;
            instance.checked(|it| it.set_provider(issuer, audiences, rules, claim.as_deref()))?.map_err(not_started)?;
            if let Some(json) = provider.cache.jwks() {
                instance.checked(|it| it.set_jwks(json))?.map_err(not_started)?;
            }
        }
        Ok(instance)
    }
}
