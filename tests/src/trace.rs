//! Prints the frames of a virtual-time scenario to stderr, for debugging. Enable it with
//! `DAYFLY_TEST_TRACE=1`, ideally for a single test and seed.

use std::fmt::Write as _;
use std::sync::OnceLock;

use dayfly_core::frame::{Body, Combined, Frame, Want};

/// Returns whether tracing is enabled.
pub fn is_on() -> bool {
    static ON: OnceLock<bool> = OnceLock::new();
    *ON.get_or_init(|| std::env::var_os("DAYFLY_TEST_TRACE").is_some())
}

/// Returns a one-line summary of an encoded frame.
pub fn outline(body: &[u8], cluster: &str) -> String {
    let frame = match Frame::decode(body, cluster) {
        Ok(frame) => frame,
        Err(refused) => return format!("{} bytes: {refused:?}", body.len()),
    };
    let mut line = format!("{:?} ", frame.root).chars().take(40).collect::<String>();
    let _ = match frame.body {
        Body::Beat => write!(line, "heartbeat"),
        Body::Wake => write!(line, "wake"),
        Body::Delta(chunk) => write!(line, "delta of {} parts", chunk.parts.len()),
        Body::Ask(ask) => match ask.want {
            Want::All { ranges, .. } => {
                write!(line, "repair request {:x} for all of {} ranges", ask.session, ranges.len())
            }
            Want::Sketched { .. } => write!(line, "repair request {:x} with a sketch", ask.session),
            Want::Described { .. } => write!(line, "repair request {:x} with a description", ask.session),
            Want::Missed(_) => write!(line, "repair request {:x} for what it missed", ask.session),
            Want::Near { .. } => write!(line, "repair request {:x} with a fast-path sketch", ask.session),
        },
        Body::Answer(answer) => write!(
            line,
            "repair response {:x}: {} parts, last {}, undecoded {}, outline {}",
            answer.session,
            answer.chunk.parts.len(),
            answer.last,
            answer.undecoded,
            answer.outline.len()
        ),
        Body::Members(members) => write!(line, "{} members", members.iter().count()),
        Body::Share(chunk) => write!(line, "share of {} parts", chunk.parts.len()),
        Body::Combined(Combined { members, tally, chunk }) => {
            let (members, counts, parts) = (members.iter().count(), tally.entry_count(), chunk.parts.len());
            write!(line, "combined, {members} members, {counts} counts, {parts} parts")
        }
        Body::Lease(_) => write!(line, "lease"),
        Body::Fire(name, _) => write!(line, "fire {name}"),
        Body::Probe(_) => write!(line, "probe"),
        Body::Handover(_) => write!(line, "handover"),
        Body::SnapshotDue => write!(line, "snapshot due"),
        Body::Near(near) => write!(line, "fast-path repair response to {:x}", near.session),
        Body::Link(link) => {
            write!(line, "link {}, {:?}, {} parts", link.number, link.claim, link.chunk.parts.len())
        }
    };
    format!("{} bytes, complete {}, {line}", body.len(), frame.complete)
}
