//! Hashes everything that happens in a run, so that two runs can be compared for determinism.

use dayfly_core::effect::{Effects, Frame, Route};
use dayfly_core::http::Response;

/// A running hash of all calls and their results, with traffic counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunTrace {
    hash: u64,
    /// Number of calls into replicas.
    pub calls: u64,
    /// Number of frames that replicas emitted.
    pub frames: u64,
    /// Total size of the emitted frames, in bytes.
    pub bytes: u64,
}

impl RunTrace {
    /// Returns the hash of the run so far.
    pub fn hash(self) -> u64 {
        self.hash
    }

    /// Mixes a number into the hash.
    pub fn number(&mut self, number: u64) {
        let mut bits = (self.hash ^ number).wrapping_mul(0xff51_afd7_ed55_8ccd);
        bits ^= bits >> 32;
        self.hash = bits.wrapping_mul(0xc4ce_b9fe_1a85_ec53).rotate_left(29);
    }

    /// Mixes a byte string and its length into the hash.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        let (words, rest) = bytes.as_chunks::<8>();
        words.iter().for_each(|word| self.number(u64::from_le_bytes(*word)));
        rest.iter().for_each(|byte| self.number(u64::from(*byte)));
    }

    /// Records the start of a call on a node.
    pub fn call(&mut self, node: usize, name: &str, now_ms: u64) {
        self.calls += 1;
        self.number(node as u64);
        self.bytes(name.as_bytes());
        self.number(now_ms);
    }

    /// Mixes the effects of a call into the hash.
    pub fn effects(&mut self, effects: &Effects) {
        effects.frames.iter().for_each(|frame| self.frame(frame));
        self.number(effects.next_tick.map_or(u64::MAX, |at| at.0));
        self.number(
            u64::from(effects.serve_anyone) | u64::from(effects.quiet) << 1 | u64::from(effects.started_anew) << 2,
        );
        self.number(effects.done_with << 1 | u64::from(effects.replay));
    }

    fn frame(&mut self, frame: &Frame) {
        self.frames += 1;
        self.bytes += frame.body.len() as u64;
        self.number(frame.id.0);
        match &frame.route {
            Route::Everyone => self.number(1),
            Route::One(name) => self.bytes(name.as_bytes()),
            Route::Anyone => self.number(2),
            Route::Combiner => self.number(3),
            Route::Log => self.number(4),
        }
        self.number(frame.ttl_ms.map_or(u64::MAX, u64::from));
        self.bytes(&frame.body);
    }

    /// Mixes an HTTP response and its effects into the hash.
    pub fn response(&mut self, response: &Response) {
        self.number(u64::from(response.status));
        for (name, value) in &response.headers {
            self.bytes(name.as_bytes());
            self.bytes(value.as_bytes());
        }
        self.bytes(&response.body);
        self.number(response.after.map_or(0, |after| after.0));
        self.effects(&response.effects);
    }
}
