//! The JSON of `--write-out=json`. Unlike the gRPC gateway's JSON, it leaves numbers unquoted and writes enums as
//! numbers.
use std::sync::LazyLock;

use base64::{Engine, engine::general_purpose::STANDARD};
use detcd_node::proto::DESCRIPTORS;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, Value};

static TYPES: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).expect("it is generated"));

/// Encodes a message, whose type has this `name` in the `.proto` files. Fields with their default value are left out.
pub fn message(name: &str, message: &impl Message) -> String {
    encoded(name, &message.encode_to_vec())
}

fn encoded(name: &str, bytes: &[u8]) -> String {
    let descriptor = TYPES.get_message_by_name(name).expect("the type exists");
    fields(&DynamicMessage::decode(descriptor, bytes).expect("it was just encoded"))
}

fn fields(message: &DynamicMessage) -> String {
    let members = message.fields().map(|(field, content)| {
        let member = format!("\"{}\":{}", field.name(), value(content));
        // Wrap a `oneof` field in an object named `Response`. The name is fixed, because the only `oneof` is in the
        // responses of a transaction.
        if field.containing_oneof().is_some() { format!("\"Response\":{{{member}}}") } else { member }
    });
    format!("{{{}}}", members.collect::<Vec<_>>().join(","))
}

fn value(content: &Value) -> String {
    match content {
        Value::Bool(flag) => flag.to_string(),
        Value::I32(number) | Value::EnumNumber(number) => number.to_string(),
        Value::I64(number) => number.to_string(),
        Value::U32(number) => number.to_string(),
        Value::U64(number) => number.to_string(),
        Value::String(string) => text(string),
        Value::Bytes(content) => bytes(content),
        Value::Message(message) => fields(message),
        Value::List(items) => list(items.iter().map(value)),
        Value::F32(_) | Value::F64(_) | Value::Map(_) => unreachable!("no answer of etcd has such a field"),
    }
}

pub fn text(text: &str) -> String {
    let quoted = serde_json::to_string(text).expect("any text is valid");
    // Escape the characters that Go's JSON encoder escapes to make its output safe inside an HTML script.
    let escape = |quoted: String, c: char| quoted.replace(c, &format!("\\u{:04x}", u32::from(c)));
    ['<', '>', '&', '\u{2028}', '\u{2029}'].into_iter().fold(quoted, escape)
}

pub fn bytes(bytes: &[u8]) -> String {
    format!("\"{}\"", STANDARD.encode(bytes))
}

pub fn list(items: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", items.into_iter().collect::<Vec<_>>().join(","))
}

/// Encodes a list, or `null` if it is empty. Use it where etcd's Go code leaves an empty list `nil`.
pub fn list_or_null(items: impl IntoIterator<Item = String>) -> String {
    Some(list(items)).filter(|list| list != "[]").unwrap_or_else(|| "null".into())
}

/// Encodes an object. The values must already be JSON.
pub fn object(members: &[(&str, String)]) -> String {
    let members: Vec<_> = members.iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
    format!("{{{}}}", members.join(","))
}

/// Merges two JSON objects into one with the members of both.
pub fn merge(first: &str, second: &str) -> String {
    match first {
        "{}" => second.to_owned(),
        _ => format!("{},{}", &first[..first.len() - 1], &second[1..]),
    }
}
