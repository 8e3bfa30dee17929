//! Lets a response wait for the resend of a frame that was lost with its connection.

use super::Driver;
use crate::host::{FrameId, Host, Receipt};
use crate::task::Action;

impl<H: Host> Driver<H> {
    /// Returns whether the host should call [`Driver::follow_resends`]. Check this after each
    /// [`Task::Settle`](crate::Task::Settle). If the host does not, the writes are unconfirmed.
    pub fn awaits_resends(&self) -> bool {
        !self.lost_frames.is_empty()
    }

    /// Reports the result of `resends.latest`: the former and the new id of each resent frame.
    pub fn follow_resends(&mut self, resent: impl IntoIterator<Item = (FrameId, FrameId)>) {
        for (former, new) in resent {
            self.responses.follow(former, new);
        }
    }

    /// Handles a frame that the broker has not taken.
    pub(super) fn note_failed(&mut self, receipt: &Receipt) {
        let was_lost = receipt.took.is_none() && self.is_linked() && self.polling.is_none();
        if was_lost && self.responses.awaits(receipt.id) {
            self.lost_frames.push(receipt.id);
        } else {
            self.actions.extend(self.responses.take(receipt.id).map(Action::Unconfirmed));
        }
    }

    /// Fails the responses whose lost frames have not been resent.
    pub(super) fn fail_lost_frames(&mut self) {
        for id in self.lost_frames.drain(..) {
            self.actions.extend(self.responses.take(id).map(Action::Unconfirmed));
        }
    }
}
