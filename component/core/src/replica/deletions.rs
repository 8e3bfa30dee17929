//! Runs large deletions in slices, between which the replica serves other requests.
//!
//! The host parks the request and repeats it, as for a lease (`wit/leases.wit`). A deletion that
//! has begun finishes even if the request does not return.

use std::collections::VecDeque;
use std::rc::Rc;

use super::node::Node;
use crate::error::{RequestError, Wait};
use crate::ids::observed::ObservedContext;
use crate::time::Turn;
use crate::types::operation::Operation;
use crate::types::removal::Removal;
use crate::values::cell::DataType;

const DELETIONS_MAX: usize = 100;

type KeyOperation = (String, DataType, Operation);

struct Deletion {
    operation: KeyOperation,
    observed: Option<Rc<ObservedContext>>,
    rest: Removal,
}

/// The deletions in progress, oldest first.
#[derive(Default)]
pub struct Deletions(VecDeque<Deletion>);

impl Deletions {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the operation is, or would be, applied in slices.
    pub fn is_sliced(&self, node: &Node, operation: &KeyOperation) -> bool {
        self.0.iter().any(|it| it.operation == *operation)
            || Removal::if_large(&node.store, &operation.0, operation.1, &operation.2).is_some()
    }

    /// Succeeds if the operation can be applied in one step. Otherwise starts to remove it in
    /// slices, and returns the error that parks the request.
    pub fn admit(
        &mut self,
        node: &Node,
        operation: &KeyOperation,
        observed: Option<&Rc<ObservedContext>>,
        claim: Option<u64>,
    ) -> Result<(), RequestError> {
        if self.0.iter().any(|it| it.operation == *operation && it.observed.as_ref() == observed) {
            return Err(RequestError::Pending(Wait::Deletion));
        }
        if Wait::Deletion.is_claimed_by(claim) || !node.is_awake {
            return Ok(());
        }
        let Some(rest) = Removal::if_large(&node.store, &operation.0, operation.1, &operation.2) else { return Ok(()) };
        if self.0.len() >= DELETIONS_MAX {
            return Err(RequestError::Busy);
        }
        self.0.push_back(Deletion { operation: operation.clone(), observed: observed.cloned(), rest });
        Err(RequestError::Pending(Wait::Deletion))
    }

    /// Removes one slice of the oldest deletion.
    pub fn step(&mut self, node: &mut Node, turn: &mut Turn<'_>) {
        let Some(Deletion { operation, observed, rest }) = self.0.pop_front() else { return };
        // The request reports any error when it applies the operation again.
        if rest.is_done() {
            _ = node.apply(&[operation], &[], observed.as_deref(), None, false, turn);
        } else if let Ok(rest) = node.remove_slice(&rest, observed.as_deref(), turn) {
            self.0.push_front(Deletion { operation, observed, rest });
        }
    }

    /// Finishes all deletions, because the replica may never run again.
    pub fn finish(&mut self, node: &mut Node, turn: &mut Turn<'_>) {
        while !self.is_empty() {
            self.step(node, turn);
        }
    }
}
