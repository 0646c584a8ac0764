//! Notices when a request leaves the member that got it, in a message or on the way to the member's log.
use std::collections::BTreeSet;

use detcd_core::{
    event::{MessageKind, NodeEvent},
    proto::{
        etcdserverpb::{InternalRaftRequest, RequestHeader},
        raftpb, wire,
    },
    replica::Output,
};
use prost::Message;

/// The ids of the requests that a replica has got, and has not passed on yet.
#[derive(Default)]
pub struct HeldRequests(BTreeSet<u64>);

impl HeldRequests {
    /// Looks at the outputs of one step, and returns the ids of the requests that leave with them.
    pub fn passed_on(&mut self, outputs: &[Output]) -> Vec<u64> {
        let mut requests = Vec::new();
        for output in outputs {
            match output {
                Output::Note(NodeEvent::Proposed { request, .. }) => drop(self.0.insert(request.0)),
                _ if self.0.is_empty() => {}
                Output::Persist(batch) => {
                    requests.extend(batch.entries.iter().filter_map(|it| request_of(it.entry_type as i32, &it.data)));
                }
                Output::Send(message) if message.kind() == MessageKind::Propose => {
                    let mut bytes = Vec::new();
                    message.encode(&mut bytes);
                    let entries = raftpb::Message::decode(&bytes[..]).expect("it was just encoded").entries;
                    requests.extend(entries.iter().filter_map(|it| request_of(it.r#type() as i32, it.data())));
                }
                _ => {}
            }
        }
        requests.retain(|request| self.0.remove(request));
        requests
    }
}

fn request_of(entry_type: i32, data: &[u8]) -> Option<u64> {
    if entry_type == raftpb::EntryType::EntryConfChange as i32 {
        return raftpb::ConfChange::decode(data).ok()?.id;
    }
    let header = wire::repeated(data, InternalRaftRequest::HEADER).last()?;
    Some(RequestHeader::decode(header).ok()?.id)
}
