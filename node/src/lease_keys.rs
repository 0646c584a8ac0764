//! The keys of a lease, on their way to a client.
//!
//! There may be a million. So they stay in one buffer, as an answer has them, and the thread that serves the client handles no single key.
use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, skip_field};

/// The field of `LeaseTimeToLiveResponse`. It is the last one.
const KEYS: u32 = 5;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseKeys(Bytes);

impl<'a> FromIterator<&'a [u8]> for LeaseKeys {
    fn from_iter<I: IntoIterator<Item = &'a [u8]>>(keys: I) -> LeaseKeys {
        let mut encoded = Vec::new();
        for key in keys {
            encode_key(KEYS, WireType::LengthDelimited, &mut encoded);
            encode_varint(key.len() as u64, &mut encoded);
            encoded.extend_from_slice(key);
        }
        LeaseKeys(encoded.into())
    }
}

impl LeaseKeys {
    /// Those of an encoded `LeaseTimeToLiveResponse`. `None` if it is malformed.
    pub fn of_response(response: &[u8]) -> Option<LeaseKeys> {
        keys_in(response).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        keys_in(&self.0).flatten()
    }

    /// What follows the other fields of a `LeaseTimeToLiveResponse`.
    pub fn encoded(self) -> Bytes {
        self.0
    }
}

/// The last item is `None` if the message is malformed.
fn keys_in(mut rest: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    std::iter::from_fn(move || {
        while !rest.is_empty() {
            match take_field(&mut rest) {
                Some(None) => {}
                Some(key) => return Some(key),
                None => {
                    rest = &[];
                    return Some(None);
                }
            }
        }
        None
    })
}

/// Takes the first field, and returns it if it is a key.
fn take_field<'a>(message: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match decode_key(message).ok()? {
        (KEYS, WireType::LengthDelimited) => {
            let len = usize::try_from(decode_varint(message).ok()?).ok()?;
            message.split_off(..len).map(Some)
        }
        (number, kind) => skip_field(kind, number, message, DecodeContext::default()).ok().map(|()| None),
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::proto::etcdserverpb::{LeaseTimeToLiveResponse, ResponseHeader};

    #[test]
    fn keys_are_read_and_written_as_prost_does() {
        let keys = [&b"a"[..], &[7; 300], b"c"];
        let header = Some(ResponseHeader { revision: 5, ..Default::default() });
        let head = LeaseTimeToLiveResponse { header, id: -1, ttl: 2, granted_ttl: 3, keys: Vec::new() };
        let whole = LeaseTimeToLiveResponse { keys: keys.map(Bytes::from).into(), ..head.clone() }.encode_to_vec();
        let read = LeaseKeys::of_response(&whole).unwrap();
        assert_eq!(read, keys.into_iter().collect());
        assert!(read.iter().eq(keys));
        assert_eq!([head.encode_to_vec(), read.encoded().into()].concat(), whole);
        for cut in (0..whole.len()).map(|len| &whole[..len]) {
            assert_eq!(LeaseKeys::of_response(cut).is_some(), LeaseTimeToLiveResponse::decode(cut).is_ok());
        }
    }
}
