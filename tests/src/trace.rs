//! Prints the frames of a virtual-time scenario to stderr, for debugging. Enable it with
//! `DAYFLY_TEST_TRACE=1`, ideally for a single test and seed.

use std::fmt::Write as _;
use std::sync::OnceLock;

use dayfly_core::frame::{Combined, Frame, FrameBody, RepairQuery};

/// Returns whether tracing is enabled.
pub fn is_on() -> bool {
    static ON: OnceLock<bool> = OnceLock::new();
    *ON.get_or_init(|| std::env::var_os("DAYFLY_TEST_TRACE").is_some())
}

/// Returns a one-line summary of an encoded frame.
pub fn summarize(body: &[u8], cluster: &str) -> String {
    let frame = match Frame::decode(body, cluster) {
        Ok(frame) => frame,
        Err(error) => return format!("{} bytes: {error:?}", body.len()),
    };
    let mut line = format!("{:?} ", frame.root).chars().take(40).collect::<String>();
    let _ = match frame.body {
        FrameBody::Heartbeat => write!(line, "heartbeat"),
        FrameBody::Wake => write!(line, "wake"),
        FrameBody::Delta(chunk) => write!(line, "delta of {} parts", chunk.parts.len()),
        FrameBody::RepairRequest(request) => match request.query {
            RepairQuery::All { ranges, .. } => {
                write!(line, "repair request {:x} for all of {} ranges", request.session, ranges.len())
            }
            RepairQuery::Sketched { .. } => write!(line, "repair request {:x} with a sketch", request.session),
            RepairQuery::Described { .. } => write!(line, "repair request {:x} with a description", request.session),
            RepairQuery::Missed(_) => write!(line, "repair request {:x} for what it missed", request.session),
            RepairQuery::FastRepair { .. } => {
                write!(line, "repair request {:x} with a fast-path sketch", request.session)
            }
        },
        FrameBody::RepairResponse(response) => write!(
            line,
            "repair response {:x}: {} parts, last {}, undecoded {}, outline {}",
            response.session,
            response.chunk.parts.len(),
            response.last,
            response.undecoded,
            response.outline.len()
        ),
        FrameBody::Members(members) => write!(line, "{} members", members.iter().count()),
        FrameBody::Share(chunk) => write!(line, "share of {} parts", chunk.parts.len()),
        FrameBody::Combined(Combined { members, packed: tally, chunk }) => {
            let (members, counts, parts) = (members.iter().count(), tally.entry_count(), chunk.parts.len());
            write!(line, "combined, {members} members, {counts} counts, {parts} parts")
        }
        FrameBody::Lease(_) => write!(line, "lease"),
        FrameBody::Fire(name, _) => write!(line, "fire {name}"),
        FrameBody::Probe(_) => write!(line, "probe"),
        FrameBody::Handover(_) => write!(line, "handover"),
        FrameBody::SnapshotDue => write!(line, "snapshot due"),
        FrameBody::FastRepair(near) => write!(line, "fast-path repair response to {:x}", near.session),
        FrameBody::Link(link) => {
            write!(line, "link {}, {:?}, {} parts", link.number, link.position, link.chunk.parts.len())
        }
    };
    format!("{} bytes, complete {}, {line}", body.len(), frame.complete)
}
