//! Checks a replica's frames and its `quiet` flag against the contract in `wit/`. Unlike the
//! oracle, this needs no access to the store, so it also works for a WebAssembly instance.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use dayfly_core::config::{Config, FRAME_SLACK_BYTES};
use dayfly_core::effect::{Effects, FrameId, PublishOutcome, Receipt};

/// The frames of one replica, and the responses that wait for them.
#[derive(Default)]
pub struct ContractChecker {
    /// Every frame that the replica has emitted, with its outcome once that has been reported.
    frames: BTreeMap<FrameId, Option<PublishOutcome>>,
    /// Frames that a response waits for, and that the replica has not emitted yet.
    pub unsent: BTreeSet<FrameId>,
    /// Emitted frames that a response waits for, and whose outcome has not been reported.
    unconfirmed: BTreeSet<FrameId>,
}

impl ContractChecker {
    /// Returns the outcome of a frame, if it has been reported to the replica.
    pub fn outcome(&self, frame: FrameId) -> Option<PublishOutcome> {
        *self.frames.get(&frame)?
    }

    pub(crate) fn record_response(&mut self, after: Option<FrameId>) {
        self.unsent.extend(after.filter(|frame| !self.frames.contains_key(frame)));
    }

    pub(crate) fn record_receipts(&mut self, receipts: &[Receipt]) {
        for receipt in receipts {
            self.unconfirmed.remove(&receipt.id);
            self.frames.insert(receipt.id, Some(receipt.verdict));
        }
    }

    pub(crate) fn check(&mut self, effects: &Effects, config: &Config) -> Result<()> {
        let limit = (config.frame_bytes + FRAME_SLACK_BYTES) as usize;
        for frame in &effects.frames {
            ensure!(self.frames.insert(frame.id, None).is_none(), "two frames have the id {}", frame.id.0);
            ensure!(frame.body.len() <= limit, "a frame of {} bytes, more than {limit}", frame.body.len());
            self.unconfirmed.extend(self.unsent.take(&frame.id));
        }
        let is_settled = self.unsent.is_empty() && self.unconfirmed.is_empty();
        ensure!(!effects.quiet || is_settled, "the replica reports that it is quiet while writes are unsettled");
        Ok(())
    }
}
