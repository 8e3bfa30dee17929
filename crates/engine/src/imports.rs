//! Implements the component's WASI clock and random imports on top of the instance's `World`.

use wasmtime::Result;
use wasmtime::component::{ComponentType, Lift, Linker, Lower};

use crate::guest::InstanceData;

/// Maximum number of random bytes per call. The component only requests 8 or 16.
const RANDOM_BYTES_MAX: u64 = 64 * 1024;

/// Mirrors the record `wasi:clocks/wall-clock.datetime`.
#[derive(Clone, Copy, Debug, ComponentType, Lift, Lower)]
#[component(record)]
struct Datetime {
    seconds: u64,
    nanoseconds: u32,
}

/// Defines the two WASI imports. A component that imports anything else fails to instantiate.
pub(crate) fn add_to_linker(linker: &mut Linker<InstanceData>) -> Result<()> {
    // Version 0.2.0 satisfies any 0.2.x import, and these functions have not changed since.
    let mut clock = linker.instance("wasi:clocks/wall-clock@0.2.0")?;
    clock.func_wrap("now", |mut store, ()| {
        let now_ms = store.data_mut().world.now_ms();
        Ok((Datetime { seconds: now_ms / 1000, nanoseconds: (now_ms % 1000) as u32 * 1_000_000 },))
    })?;
    clock.func_wrap("resolution", |_, ()| Ok((Datetime { seconds: 0, nanoseconds: 1_000_000 },)))?;

    let mut random = linker.instance("wasi:random/random@0.2.0")?;
    random.func_wrap("get-random-u64", |mut store, ()| Ok((store.data_mut().world.random_u64(),)))?;
    random.func_wrap("get-random-bytes", |mut store, (len,): (u64,)| {
        if len > RANDOM_BYTES_MAX {
            return Err(wasmtime::Error::msg(format!(
                "requested {len} random bytes, but the limit is {RANDOM_BYTES_MAX}"
            )));
        }
        let world = &mut store.data_mut().world;
        let mut bytes = Vec::with_capacity(len as usize);
        while (bytes.len() as u64) < len {
            let word = world.random_u64().to_le_bytes();
            let wanted = word.len().min(len as usize - bytes.len());
            bytes.extend_from_slice(&word[..wanted]);
        }
        Ok((bytes,))
    })?;
    Ok(())
}
