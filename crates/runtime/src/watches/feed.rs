//! Sends the responses of a read to a native host's subscriptions, which all share each response.

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;

use dayfly_common::http::wait::tag_of;

use crate::message::{PlainResponse, header};
use crate::output::{CommandQueue, NativeCommand};

#[derive(Default)]
pub struct Feed {
    /// `None` before the first response, and while a newer one waits for a save.
    latest: Option<Arc<PlainResponse>>,
    /// The subscriptions that need the next evaluation, since the last one may lack their writes.
    joining: BTreeSet<u32>,
}

impl Feed {
    /// Adds a subscription. `is_stale` is whether the result may have changed since the last
    /// evaluation.
    pub fn join(&mut self, id: u32, is_stale: bool, commands: &mut CommandQueue) {
        if is_stale {
            self.joining.insert(id);
        } else if let Some(latest) = &self.latest {
            commands.push(NativeCommand::Update(id, Arc::clone(latest)));
        }
    }

    pub fn leave(&mut self, id: u32) {
        self.joining.remove(&id);
    }

    /// Notes the result of an evaluation. Returns whether it is new, and so must be published.
    pub fn note_evaluated(&mut self, response: &PlainResponse, commands: &mut CommandQueue) -> bool {
        self.latest.take_if(|latest| !is_same(latest, response));
        take(&mut self.joining).into_iter().for_each(|id| self.join(id, false, commands));
        self.latest.is_none()
    }

    pub fn publish(&mut self, subscribers: &BTreeSet<u32>, response: PlainResponse, commands: &mut CommandQueue) {
        let latest = self.latest.insert(Arc::new(response));
        for id in subscribers.difference(&self.joining) {
            commands.push(NativeCommand::Update(*id, Arc::clone(latest)));
        }
    }
}

fn is_same(one: &PlainResponse, other: &PlainResponse) -> bool {
    let is_incomplete = |response: &PlainResponse| header(&response.headers, "dayfly-complete").is_some();
    one.status == other.status
        && is_incomplete(one) == is_incomplete(other)
        && match (tag_of(&one.headers), tag_of(&other.headers)) {
            (Some(one), Some(other)) => one == other,
            _ => one.body == other.body,
        }
}
