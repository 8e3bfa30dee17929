//! Projection and filter pushdown for views: determines which parts of a value a query uses, so
//! that the rest is never rendered.

use std::collections::BTreeSet;

use super::row::{Pointer, RowStep};

/// The part of `value` that a query's leading steps use, for source rows of the form
/// `{"key","type","value"}`.
#[derive(Debug, PartialEq, Eq)]
pub enum Projection {
    /// Only these fields of a map or pair, or the whole value for other types. If the set is empty,
    /// the value is not used at all.
    Fields(BTreeSet<String>),
    Whole,
}

impl Projection {
    pub fn of(steps: &[RowStep]) -> Self {
        // Only steps up to the first `Map` or `Pick` see the source row. If there is no such step,
        // the whole row is the result.
        let Some(last) = steps.iter().position(|step| !matches!(step, RowStep::Filter(_))) else { return Self::Whole };
        let mut fields = BTreeSet::new();
        for pointer in steps[..=last].iter().flat_map(RowStep::pointers).filter(|pointer| uses_value(pointer)) {
            let [_, field, ..] = pointer.names() else { return Self::Whole };
            fields.insert(field.clone());
        }
        Self::Fields(fields)
    }
}

fn uses_value(pointer: &Pointer) -> bool {
    pointer.names().first().is_none_or(|name| name == "value")
}

/// Returns a filter made of the query's leading predicates that do not read a row's `value` member,
/// so that rows can be rejected before that member is rendered as JSON.
pub fn prefilter(steps: &[RowStep]) -> Option<RowStep> {
    let filters = steps.iter().map_while(|step| if let RowStep::Filter(tests) = step { Some(tests) } else { None });
    let tests =
        filters.flatten().filter(|(pointer, test)| !uses_value(pointer) && !test.other().is_some_and(uses_value));
    let tests: Vec<_> = tests.cloned().collect();
    (!tests.is_empty()).then_some(RowStep::Filter(tests))
}
