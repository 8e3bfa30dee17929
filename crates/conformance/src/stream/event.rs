//! Parses server-sent events.

use std::io::{BufRead, Read};
use std::time::Instant;

use anyhow::{Context, Result, ensure};

/// The maximum size of an event, or of the response to a long poll.
pub const BYTES_MAX: u64 = 8 << 20;

/// Returns the id and data of the next complete event, or `None` at the end of the stream.
pub fn read_event(body: &mut dyn BufRead, deadline: Instant) -> Result<Option<(String, String)>> {
    let (mut id, mut data) = (None, Vec::new());
    let mut lines = body.take(BYTES_MAX).lines();
    loop {
        ensure!(Instant::now() < deadline, "the stream sent no event in time");
        let Some(line) = lines.next() else { return Ok(None) };
        let line = line.context("cannot read the next event")?;
        if line.is_empty() && !data.is_empty() {
            return Ok(Some((id.context("an event has no id")?, data.join("\n"))));
        }
        let (field, value) = line.split_once(':').unwrap_or((&line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value).to_owned();
        match field {
            "id" => id = Some(value),
            "data" => data.push(value),
            "event" => ensure!(value == "message", "an event has the type {value:?}, which clients ignore"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    fn first_event(text: &str) -> Result<Option<(String, String)>> {
        read_event(&mut text.as_bytes(), Instant::now() + Duration::from_secs(600))
    }

    proptest! {
        #[test]
        fn events_round_trip(id in "\\PC{0,9}", lines in prop::collection::vec("\\PC{0,9}", 1..4), end in "\r?\n") {
            let data = lines.join(&format!("{end}: a comment{end}data: "));
            let event = first_event(&format!("id: {id}{end}data: {data}{end}{end}")).expect("valid");
            prop_assert_eq!(event, Some((id, lines.join("\n"))));
        }
    }

    #[test]
    fn only_complete_events_are_returned() {
        let text = "retry: 1000\n\n:\n\nid:a\r\ndata: [1,\ndata: 2]\n\n";
        assert_eq!(first_event(text).expect("valid"), Some(("a".into(), "[1,\n2]".into())));
        for end in 0..text.len() {
            assert_eq!(first_event(&text[..end]).expect("valid"), None, "{end}");
        }
    }

    #[test]
    fn events_that_clients_cannot_use_are_rejected() {
        assert!(first_event("data: 1\n\n").is_err());
        assert!(first_event("event: change\nid: a\ndata: 1\n\n").is_err());
    }
}
