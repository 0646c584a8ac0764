//! Converts the TOML values in a rehearsal script to bytes. Protobuf is encoded here without the node's types, so that
//! it can be wrong on purpose.
//!
//! | value | bytes | as a field of a message |
//! |---|---|---|
//! | `"text"` | the text | the same |
//! | `5` | 8 bytes, big-endian | a varint; -1 is the largest |
//! | `[a, b]` | both, one after the other | the field is repeated |
//! | `{ hex = "00ff" }` | these bytes | the same |
//! | `{ key_1 = a, lease_3 = b }` | a message; each name ends with the number of its field | the same |
use detcd_core::proto::wire;
use toml::{Table, Value};

use crate::trials::exchange::unhex;

pub fn bytes(value: &Value) -> Vec<u8> {
    match value {
        Value::String(text) => text.clone().into(),
        Value::Integer(number) => number.to_be_bytes().into(),
        Value::Array(parts) => parts.iter().flat_map(bytes).collect(),
        Value::Table(table) => table.get("hex").and_then(Value::as_str).map_or_else(|| message(table), unhex),
        other => panic!("{other} does not stand for bytes"),
    }
}

fn message(table: &Table) -> Vec<u8> {
    let number_of = |name: &str| name.rsplit_once('_').and_then(|(_, number)| number.parse::<u32>().ok());
    let mut fields = Vec::new();
    for (name, value) in table {
        fields.push((number_of(name).unwrap_or_else(|| panic!("{name} lacks the number of its field")), value));
    }
    fields.sort_by_key(|(number, _)| *number);
    let mut out = Vec::new();
    fields.into_iter().for_each(|(number, value)| put_field(number, value, &mut out));
    out
}

fn put_field(number: u32, value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Array(values) => values.iter().for_each(|value| put_field(number, value, out)),
        Value::Integer(integer) => wire::put_any_number(number, *integer as u64, out),
        other => wire::put_delimited(number, &bytes(other), out),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trials::exchange::hex;

    fn hex_of(text: &str) -> String {
        hex(&bytes(&text.parse().unwrap()))
    }

    #[test]
    fn parts_follow_each_other() {
        assert_eq!(hex_of(r#"[2, "_", { hex = "00 ff" }]"#), "00000000000000025f00ff");
    }

    #[test]
    fn fields_are_in_the_order_of_their_numbers() {
        assert_eq!(hex_of(r#"{ a_3 = { b_1 = "x" }, c_2 = [1, 300] }"#), "100110ac021a030a0178");
        assert_eq!(hex_of("{ a_1 = -1 }"), "08ffffffffffffffffff01");
    }
}
