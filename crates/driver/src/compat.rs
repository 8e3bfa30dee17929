//! Deprecated aliases that keep hosts written against an earlier release compiling.

use crate::{Driver, FrameId, Host, Now};

// A re-export, since enum variants cannot be imported through a type alias.
#[deprecated(note = "renamed to `BrokerOutcome`")]
pub use crate::BrokerOutcome as Verdict;

impl<H: Host> Driver<H> {
    /// The former name of [`Self::respond_after`].
    #[deprecated(note = "renamed to `respond_after`")]
    pub fn answer_after(&mut self, id: FrameId, response: H::Answer, now: Now) {
        self.respond_after(id, response, now);
    }

    /// The former name of [`Self::retain_responses`].
    #[deprecated(note = "renamed to `retain_responses`")]
    pub fn retain_answers(&mut self, is_wanted: impl FnMut(&H::Answer) -> bool) {
        self.retain_responses(is_wanted);
    }

    /// The former name of [`Self::is_draining`].
    #[deprecated(note = "renamed to `is_draining`")]
    pub fn is_parting(&self) -> bool {
        self.is_draining()
    }
}
