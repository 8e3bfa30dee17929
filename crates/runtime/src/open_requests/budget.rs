//! Bounds the memory of the open requests.

use dayfly_common::http::HostError;

use crate::replica::Request;

/// A body of this size is always accepted, so that large ones cannot keep ordinary calls out.
const SMALL_BYTES: usize = 4 << 10;
const BUDGET_MIN_BYTES: usize = 4 << 20;
/// While the responses that wait for a confirm or a save have this size, no further one is made.
const HELD_MAX_BYTES: usize = 4 << 20;
/// A write may have one JSON value for this many bytes of the store. Each takes about 64 to parse.
const STORE_BYTES_PER_VALUE: usize = 256;
/// A write that fits in a frame of the default size has fewer values.
const VALUES_MIN: usize = 80_000;

/// What one request has taken of the budget.
#[derive(Clone, Copy, Default)]
pub struct Charge {
    is_watch: bool,
    body: usize,
    response: usize,
}

pub struct RequestBudget {
    bodies_max: usize,
    values_max: usize,
    /// Watches wait for long, so they have a budget of their own.
    call_bodies: usize,
    watch_bodies: usize,
    held_responses: usize,
}

impl RequestBudget {
    pub fn new(store_bytes: usize, frame_bytes: usize) -> Self {
        let bodies_max = (store_bytes / 4).max(BUDGET_MIN_BYTES);
        let values_max = (store_bytes / STORE_BYTES_PER_VALUE).max(frame_bytes).max(VALUES_MIN);
        Self { bodies_max, values_max, call_bodies: 0, watch_bodies: 0, held_responses: 0 }
    }

    pub fn without_body_limit(self) -> Self {
        Self { bodies_max: usize::MAX, ..self }
    }

    /// Charges for a request's body, unless that is too large for now or for good.
    pub fn admit(&mut self, Request { path, body, .. }: &Request, is_watch: bool) -> Result<Charge, HostError> {
        // An import is parsed line by line.
        if body.len() > 2 * self.values_max && path != "/v1/import" && count_commas(body) > self.values_max {
            let message =
                format!("the body has more than {} JSON values; split it into smaller requests", self.values_max);
            return Err(HostError::new(413, "payload_too_large", message));
        }
        let used = if is_watch { &mut self.watch_bodies } else { &mut self.call_bodies };
        if body.len() > SMALL_BYTES && *used + body.len() > self.bodies_max {
            return Err(HostError::retryable("busy", "too many large requests are in progress; try again"));
        }
        *used += body.len();
        Ok(Charge { is_watch, body: body.len(), response: 0 })
    }

    pub fn hold_response(&mut self, charge: &mut Charge, bytes: usize) {
        self.held_responses = self.held_responses - std::mem::replace(&mut charge.response, bytes) + bytes;
    }

    pub fn holds_too_much(&self) -> bool {
        self.held_responses >= HELD_MAX_BYTES
    }

    pub fn release(&mut self, charge: Charge) {
        *(if charge.is_watch { &mut self.watch_bodies } else { &mut self.call_bodies }) -= charge.body;
        self.held_responses -= charge.response;
    }
}

/// Counts the commas outside the strings of JSON text.
fn count_commas(json: &[u8]) -> usize {
    let (mut count, mut is_in_string, mut bytes) = (0, false, json.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => drop(bytes.next()),
            b',' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn commas_in_strings_are_not_counted(texts in prop::collection::vec(r#"[,"\\aé]{0,4}"#, 1..6)) {
            prop_assert_eq!(count_commas(&serde_json::to_vec(&texts)?), texts.len() - 1);
        }
    }
}
