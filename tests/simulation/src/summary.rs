//! Formats frames for the simulation's verbose log and failure messages.

use dayfly_core::chunk::{Chunk, ChunkPart};
use dayfly_core::frame::{Combined, FrameBody, RepairQuery};

/// Returns a one-line description of an encoded frame.
pub fn summary(body: &[u8], cluster: &str) -> String {
    let Ok(frame) = dayfly_core::frame::Frame::decode(body, cluster) else { return "a broken frame".to_owned() };
    let chunk = |chunk: &Chunk| {
        let part = |part: &ChunkPart| {
            let live: Vec<u64> = part.entries.iter().map(|entry| entry.seq).collect();
            let seen: Vec<(u64, u64)> = part.context.iter().collect();
            format!("{:.12?} {seen:?} live {live:?}", format!("{:?}", part.writer))
        };
        chunk.parts.iter().map(part).collect::<Vec<_>>().join(", ")
    };
    let what = match &frame.body {
        FrameBody::Heartbeat => "heartbeat".to_owned(),
        FrameBody::Wake => "wake".to_owned(),
        FrameBody::Delta(delta) => format!("delta ({})", chunk(delta)),
        FrameBody::RepairRequest(request) => {
            let want = match &request.query {
                RepairQuery::All { ranges, .. } => format!("all of {} ranges", ranges.len()),
                RepairQuery::Sketched { gaps, .. } => format!("sketched, {} writers with gaps", gaps.writer_count()),
                RepairQuery::Described { .. } => "described".to_owned(),
                RepairQuery::Missed(_) => "missed".to_owned(),
                RepairQuery::FastRepair { .. } => "fast-path sketch".to_owned(),
            };
            format!("request {:x} {want}", request.session & 0xffff)
        }
        FrameBody::RepairResponse(response) => {
            let (session, last, undecoded) = (response.session & 0xffff, response.last, response.undecoded);
            format!("response {session:x} last {last} undecoded {undecoded} ({})", chunk(&response.chunk))
        }
        FrameBody::Members(members) => format!("{} members", members.iter().count()),
        FrameBody::Share(share) => format!("share ({})", chunk(share)),
        FrameBody::Combined(Combined { members, packed, chunk: joined }) => {
            let members = members.iter().count();
            format!("combined ({}, {} counts, {members} members)", chunk(joined), packed.entry_count())
        }
        FrameBody::Lease(lease) => format!("lease ({})", chunk(lease)),
        FrameBody::Fire(name, id) => format!("fire {name} {id:x}"),
        FrameBody::Probe(_) => "probe".to_owned(),
        FrameBody::Handover(handover) => format!("handover after {:?}", handover.last),
        FrameBody::SnapshotDue => "snapshot due".to_owned(),
        FrameBody::FastRepair(near) => format!("fast-path response to {}: {:?}", near.session, near.result),
        FrameBody::Link(link) => {
            let parts = link.chunk.parts.iter().map(|(name, context, entries)| {
                let live: Vec<u64> = entries.iter().map(|entry| entry.seq).collect();
                let seen: Vec<(u64, u64)> = context.iter().collect();
                format!("{name:?} {seen:?} live {live:?}")
            });
            let parts: Vec<String> = parts.collect();
            format!("link {} {:?} ({})", link.number, link.position, parts.join(", "))
        }
    };
    format!("{}'s {what}, root {:.6}, complete {}", frame.sender.name, frame.root.to_string(), frame.complete)
}
