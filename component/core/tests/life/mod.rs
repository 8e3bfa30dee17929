//! A replica that a test steps by hand.

use dayfly_core::config::Config;
use dayfly_core::effect::Effects;
use dayfly_core::http::{Request, Response};
use dayfly_core::replica::Replica;
use dayfly_core::time::{Timestamp, Turn};

pub const CLUSTER: &str = "lives";
/// A time within an era, and far from its ends.
pub const BEGIN: u64 = 1_800_000_000_000;

/// A replica with a virtual clock and chance of its own.
pub struct Life {
    pub replica: Replica,
    pub chance: u64,
}

impl Life {
    pub fn start(name: &str, combine_above: u32, chance: u64) -> Self {
        Self::with(name, Config { bootstrap_ms: 0, combine_above, ..Config::usual(CLUSTER) }, chance)
    }

    pub fn with(name: &str, config: Config, mut chance: u64) -> Self {
        let config = Config { name: Some(name.to_owned()), burst_ms: 0, ..config };
        let mut turn = Turn { now: Timestamp(BEGIN), chance: &mut || draw(&mut chance) };
        let (replica, _) = Replica::start(config, &mut turn).expect("the configuration is within bounds");
        Self { replica, chance }
    }

    pub fn call<T>(&mut self, at: u64, call: impl FnOnce(&mut Replica, &mut Turn<'_>) -> T) -> T {
        let chance = &mut self.chance;
        call(&mut self.replica, &mut Turn { now: Timestamp(BEGIN + at), chance: &mut || draw(chance) })
    }

    pub fn ask(&mut self, at: u64, method: &str, path: &str, body: &str) -> Response {
        let request = Request { method: method.into(), path: path.into(), body: body.into(), ..Request::default() };
        self.call(at, |replica, turn| replica.invoke(&request, turn))
    }
}

/// splitmix64.
pub fn draw(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut bits = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

pub fn bodies(effects: &Effects) -> Vec<Vec<u8>> {
    effects.frames.iter().map(|frame| frame.body.clone()).collect()
}
