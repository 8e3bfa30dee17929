//! Measures the cost of checking an access token in the component, under Wasmtime.

use std::time::Instant;

use anyhow::{Context, Error, Result, ensure};
use dayfly_core::keys::{AccessClaims, AccessGrant, Right, TokenKeys, new_ed25519_keys};
use dayfly_engine::contract::Request;
use dayfly_engine::{Gate, Keys};
use dayfly_tests::component::runtime;

use crate::throughput::median;

/// Returns the median time in microseconds to authorize an increment with an EdDSA token: first for
/// a new token, then for one seen before.
pub fn check_us() -> Result<[f64; 2]> {
    let [private, public] = new_ed25519_keys("bench", [7; 32]);
    let runtime = runtime()?.with_keys(Keys { token_keys: Some(public.into()), ..Keys::default() });
    let gate = Gate::of(&runtime.map_err(Error::msg)?).context("the runtime has no token keys")?;
    let signer = TokenKeys::parse(&private).map_err(Error::msg)?;
    let request = |user| {
        let grant = AccessGrant {
            may: vec![Right::Read, Right::Write],
            prefix: format!("user-{user}-"),
            ..AccessGrant::default()
        };
        let token = signer.sign(&AccessClaims { exp: u32::MAX.into(), grants: vec![grant], ..AccessClaims::default() });
        Ok(Request {
            method: "POST".to_owned(),
            path: format!("/v1/data/gcounter/user-{user}-visits"),
            query: String::new(),
            headers: vec![("authorization".to_owned(), format!("Bearer {}", token.map_err(Error::msg)?))],
            body: br#"{"increment":1}"#.to_vec(),
        })
    };
    let requests: Vec<Request> = (0..500).map(request).collect::<Result<_>>()?;
    let executor = tokio::runtime::Builder::new_current_thread().build()?;
    let time = |request| {
        let began = Instant::now();
        ensure!(executor.block_on(gate.authorize(request)).map_err(Error::msg)?.is_ok(), "the token was rejected");
        Ok(began.elapsed().as_secs_f64() * 1e6)
    };
    let round = || anyhow::Ok(median(requests.iter().map(time).collect::<Result<Vec<_>>>()?.into_iter()));
    Ok([round()?, round()?])
}
