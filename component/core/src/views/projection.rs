//! Which part of a key's value a view uses, so that the rest is never rendered.

use std::collections::BTreeSet;

use super::row::{Pointer, RowStep};

/// The part of `value` that the first steps of a query use, in rows `{"key","type","value"}`.
#[derive(Debug, PartialEq, Eq)]
pub enum Projection {
    /// These fields if the value is a map or a pair, and otherwise all of it. With no fields the
    /// value is not used at all.
    Fields(BTreeSet<String>),
    Whole,
}

impl Projection {
    pub fn of(steps: &[RowStep]) -> Self {
        // Up to the first step that replaces the row. Without one the row itself is the result.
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

/// The tests of the leading filters that can reject a row before its value is read.
pub fn prefilter(steps: &[RowStep]) -> Option<RowStep> {
    let filters = steps.iter().map_while(|step| if let RowStep::Filter(tests) = step { Some(tests) } else { None });
    let tests =
        filters.flatten().filter(|(pointer, test)| !uses_value(pointer) && !test.other().is_some_and(uses_value));
    let tests: Vec<_> = tests.cloned().collect();
    (!tests.is_empty()).then_some(RowStep::Filter(tests))
}
