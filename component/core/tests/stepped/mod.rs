//! Test helper: a replica that is driven call by call, with a virtual clock and a seeded RNG.

use dayfly_common::Rng;
use dayfly_core::config::Config;
use dayfly_core::effect::Effects;
use dayfly_core::http::{Request, Response};
use dayfly_core::replica::Replica;
use dayfly_core::time::{Timestamp, Turn};

pub const CLUSTER: &str = "lives";
/// Start of the virtual clock, in Unix milliseconds. Tests give times as offsets from it.
pub const BEGIN: u64 = 1_800_000_000_000;

/// A replica together with the seeded RNG that is passed to its calls.
pub struct SteppedReplica {
    pub replica: Replica,
    pub rng: Rng,
}

impl SteppedReplica {
    pub fn start(name: &str, combine_above: u32, seed: u64) -> Self {
        Self::with(name, Config { bootstrap_ms: 0, combine_above, ..Config::with_defaults(CLUSTER) }, seed)
    }

    pub fn with(name: &str, config: Config, seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let config = Config { name: Some(name.to_owned()), burst_ms: 0, ..config };
        let mut turn = Turn { now: Timestamp(BEGIN), chance: &mut || rng.next_u64() };
        let (replica, _) = Replica::start(config, &mut turn).expect("the configuration is within bounds");
        Self { replica, rng }
    }

    pub fn call<T>(&mut self, at: u64, call: impl FnOnce(&mut Replica, &mut Turn<'_>) -> T) -> T {
        let rng = &mut self.rng;
        call(&mut self.replica, &mut Turn { now: Timestamp(BEGIN + at), chance: &mut || rng.next_u64() })
    }

    pub fn request(&mut self, at: u64, method: &str, path: &str, body: &str) -> Response {
        let request = Request { method: method.into(), path: path.into(), body: body.into(), ..Request::default() };
        self.call(at, |replica, turn| replica.invoke(&request, turn))
    }
}

pub fn bodies(effects: &Effects) -> Vec<Vec<u8>> {
    effects.frames.iter().map(|frame| frame.body.clone()).collect()
}
