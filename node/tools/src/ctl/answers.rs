//! Helpers that several commands use to print responses.
use detcd_node::proto::{etcdserverpb::ResponseHeader, mvccpb::KeyValue};

use super::calls::Response;
use crate::{
    json,
    output::{Answer, Printer, Text},
};

/// Makes an answer whose `json` and `protobuf` formats print the response message unchanged.
pub fn of(printer: Printer, response: &impl Response) -> Answer {
    printer.answer().json(|| to_json(response)).protobuf(response)
}

/// Like [`of`], but also supports the `fields` output format, which prints the response header and then whatever the
/// `fields` closure writes.
pub fn with_fields(printer: Printer, response: &impl Response, fields: impl FnOnce(&mut Text)) -> Answer {
    of(printer, response).fields(|text| {
        header(text, response.header());
        fields(text);
    })
}

pub fn to_json<R: Response>(response: &R) -> String {
    json::message(&format!("etcdserverpb.{}", R::NAME.replace("Kv", "KV")), response)
}

pub fn header_json(header: ResponseHeader) -> String {
    json::message("etcdserverpb.ResponseHeader", &header)
}

pub fn header(text: &mut Text, header: ResponseHeader) {
    id(text, "ClusterID", header.cluster_id);
    id(text, "MemberID", header.member_id);
    if header.revision > 0 {
        text.field("Revision", header.revision);
    }
    text.field("RaftTerm", header.raft_term);
}

/// Writes a member or cluster id in the `fields` output format, in hexadecimal if `text.hex` is set.
pub fn id(text: &mut Text, name: &str, id: u64) {
    text.field(name, if text.hex { format!("{id:x}") } else { id.to_string() });
}

pub fn lease(text: &mut Text, name: &str, id: i64) {
    text.field(name, if text.hex { lease_in_hex(id) } else { id.to_string() });
}

pub fn lease_in_hex(id: i64) -> String {
    if id < 0 { format!("-{:015x}", id.unsigned_abs()) } else { format!("{id:016x}") }
}

pub fn key_and_value(text: &mut Text, kv: &KeyValue) {
    text.data(&kv.key);
    text.data(&kv.value);
}

/// Writes a key, its value and its metadata in the `fields` output format. `prefix` is prepended to each field name.
pub fn key_fields(text: &mut Text, prefix: &str, kv: &KeyValue) {
    text.quoted(&format!("{prefix}Key"), &kv.key);
    text.field(&format!("{prefix}CreateRevision"), kv.create_revision);
    text.field(&format!("{prefix}ModRevision"), kv.mod_revision);
    text.field(&format!("{prefix}Version"), kv.version);
    text.quoted(&format!("{prefix}Value"), &kv.value);
    lease(text, &format!("{prefix}Lease"), kv.lease);
}
