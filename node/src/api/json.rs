//! Protobuf messages as JSON, by protobuf's own rules: bytes are in base64, and numbers of 64 bits are strings.
use std::sync::LazyLock;

use bytes::{BufMut, Bytes};
use prost::Message;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::{Deserializer, Serializer};
use serde_path_to_error::{Deserializer as PathDeserializer, Track};

use crate::proto::DESCRIPTORS;

/// All messages and methods of `node/proto`.
static TYPES: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).expect("the build script has written them"));

/// Looks up a method by a path such as `etcdserverpb.KV/Range`.
pub fn method(path: &str) -> Option<MethodDescriptor> {
    let (service, method) = path.split_once('/')?;
    TYPES.get_service_by_name(service)?.methods().find(|known| known.name() == method)
}

/// Finds the end of the first JSON object in a text that arrives in parts. It reads each byte once.
#[derive(Default)]
pub struct ObjectEnd {
    /// The number of bytes that have been read.
    at: usize,
    /// The number of objects and lists that are open.
    depth: usize,
    is_in_text: bool,
    is_escaped: bool,
}

impl ObjectEnd {
    /// Scans the part of `text` that is new. Once the first object is complete, returns the offset of its end, and the
    /// next call starts on a new text. The object need not be valid JSON.
    pub fn find(&mut self, text: &[u8]) -> Option<usize> {
        while let Some(byte) = text.get(self.at) {
            self.at += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = self.is_in_text,
                b'"' => self.is_in_text = !self.is_in_text,
                _ if self.is_in_text => {}
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' if self.depth <= 1 => return Some(std::mem::take(self).at),
                b'}' | b']' => self.depth -= 1,
                _ => {}
            }
        }
        None
    }
}

/// Converts the first JSON value in `text` to a protobuf message. As in etcd, unknown fields and any text after the
/// value are ignored. An error names the field.
pub fn to_protobuf(kind: MessageDescriptor, text: &[u8]) -> Result<Vec<u8>, String> {
    const OPTIONS: DeserializeOptions = DeserializeOptions::new().deny_unknown_fields(false);
    let (mut json, mut path) = (Deserializer::from_slice(text), Track::new());
    let parsed = DynamicMessage::deserialize_with_options(kind, PathDeserializer::new(&mut json, &mut path), &OPTIONS);
    let message = parsed.map_err(|error| match path.path() {
        _ if error.is_eof() => "the request ends within a JSON object".to_owned(),
        path if path.iter().next().is_none() => format!("the request is not valid JSON for this method: {error}"),
        path => format!("the request's field {path} is invalid: {error}"),
    })?;
    Ok(message.encode_to_vec())
}

/// Converts a protobuf message to JSON. As in etcd, fields have their names from the `.proto` files, and fields with
/// their default value are left out.
pub(crate) fn from_protobuf(kind: MessageDescriptor, message: Bytes) -> Result<Vec<u8>, prost::DecodeError> {
    const OPTIONS: SerializeOptions = SerializeOptions::new().use_proto_field_name(true);
    let message = DynamicMessage::decode(kind, message)?;
    let mut text = Vec::new().writer();
    let written = message.serialize_with_options(&mut Serializer::new(&mut text), &OPTIONS);
    written.expect("writing into memory succeeds, and all keys are strings");
    Ok(text.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{
        etcdserverpb::{RangeRequest, RangeResponse, range_request::SortOrder},
        mvccpb::KeyValue,
    };

    #[test]
    fn objects_are_found_one_after_another_in_any_parts() {
        let text = br#" {"a":"}\"}"}{"b":[{}]} {"c":"#;
        let ends = |part: usize| {
            let (mut end, mut received, mut found) = (ObjectEnd::default(), Vec::new(), Vec::new());
            for part in text.chunks(part) {
                received.extend_from_slice(part);
                while let Some(length) = end.find(&received) {
                    found.push(String::from_utf8(received.drain(..length).collect()).unwrap());
                }
            }
            found
        };
        for part in [1, 2, 7, 100] {
            assert_eq!(ends(part), [r#" {"a":"}\"}"}"#, r#"{"b":[{}]}"#], "parts of {part}");
        }
    }

    #[test]
    fn a_request_may_be_written_in_every_way_that_protobuf_allows() {
        let method = method("etcdserverpb.KV/Range").unwrap();
        let request = RangeRequest {
            key: "foo".into(),
            limit: 3,
            sort_order: SortOrder::Descend as i32,
            keys_only: true,
            ..Default::default()
        };
        for text in [
            r#"{"key":"Zm9v","limit":"3","sort_order":"DESCEND","keys_only":true}"#,
            r#"{"key":"Zm9v","limit":3,"sortOrder":2,"keysOnly":true,"unknown":[{}]}"#,
        ] {
            assert_eq!(to_protobuf(method.input(), text.as_bytes()).unwrap(), request.encode_to_vec(), "{text}");
        }
        for (text, part) in [
            (r#"{"key":7}"#, "field key is invalid"),
            (r#"{"key":"*"}"#, "field key is invalid"),
            (r#"{"limit":"many"}"#, "field limit is invalid"),
            ("[]", "not valid JSON for this method"),
            (r#"{"key":"#, "ends within a JSON object"),
        ] {
            let error = to_protobuf(method.input(), text.as_bytes()).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn an_answer_has_the_names_and_the_order_of_its_proto_file() {
        let pair =
            KeyValue { key: "foo".into(), create_revision: 1 << 60, value: vec![0xff].into(), ..Default::default() };
        let answer = RangeResponse { kvs: vec![pair], more: true, ..Default::default() };
        let text = from_protobuf(method("etcdserverpb.KV/Range").unwrap().output(), answer.encode_to_vec().into());
        assert_eq!(
            String::from_utf8(text.unwrap()).unwrap(),
            r#"{"kvs":[{"key":"Zm9v","create_revision":"1152921504606846976","value":"/w=="}],"more":true}"#
        );
    }
}
