//! Describes the messages of an incremental repair in broadcast mode.

use common::modes::broadcast::message::{RepairChunkId, RepairContent, RepairMessage, RepairQuery};

pub(super) fn message(message: &RepairMessage) -> String {
    match message {
        RepairMessage::Request(request) => {
            let buckets = request.differing.len();
            format!("RepairRequest {} {}, {buckets} buckets", id(request.id), query(&request.query))
        }
        RepairMessage::Chunk(chunk) => {
            format!("RepairChunk {} of {}", id(chunk.id), content(&chunk.content))
        }
        RepairMessage::Poll(polled) => format!("RepairPoll {}", id(*polled)),
        RepairMessage::Status { id: polled, is_queued } => {
            format!("RepairStatus {}, queued: {is_queued}", id(*polled))
        }
        RepairMessage::End { session } => format!("RepairEnd {session}"),
    }
}

fn id(RepairChunkId { session, chunk }: RepairChunkId) -> String {
    format!("{session}.{chunk}")
}

fn query(query: &RepairQuery) -> String {
    match query {
        RepairQuery::Branches => "for branches".to_owned(),
        RepairQuery::Leaves(branches) => format!("for the leaves of {} branches", branches.len()),
        RepairQuery::Entries { after: None } => "for entries".to_owned(),
        RepairQuery::Entries { after: Some(key) } => format!("for entries after {key}"),
    }
}

fn content(content: &RepairContent) -> String {
    match content {
        RepairContent::Branches { hashes, .. } => format!("{} branches", hashes.len()),
        RepairContent::Leaves { hashes, .. } => format!("{} leaves", hashes.len()),
        RepairContent::Entries { entries, .. } => format!("{} keys", entries.len()),
    }
}
