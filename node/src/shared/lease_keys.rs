//! The keys of a lease, on their way to a client.
//!
//! A lease may have a million keys. So they are kept in one buffer, already encoded for the answer, and the thread that
//! serves the client never handles them one by one.
use bytes::Bytes;

use crate::proto::{etcdserverpb::LeaseTimeToLiveResponse, wire};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseKeys(Bytes);

impl<'a> FromIterator<&'a [u8]> for LeaseKeys {
    fn from_iter<I: IntoIterator<Item = &'a [u8]>>(keys: I) -> LeaseKeys {
        let mut encoded = Vec::new();
        for key in keys {
            wire::put_delimited(LeaseTimeToLiveResponse::KEYS, key, &mut encoded);
        }
        LeaseKeys(encoded.into())
    }
}

impl LeaseKeys {
    /// Returns the encoded keys, which follow the other fields of a `LeaseTimeToLiveResponse`.
    pub fn encoded(self) -> Bytes {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::proto::etcdserverpb::{LeaseTimeToLiveResponse, ResponseHeader};

    #[test]
    fn keys_are_written_as_prost_does() {
        let keys = [&b"a"[..], &[7; 300], b"c"];
        let header = Some(ResponseHeader { revision: 5, ..Default::default() });
        let head = LeaseTimeToLiveResponse { header, id: -1, ttl: 2, granted_ttl: 3, keys: Vec::new() };
        let whole = LeaseTimeToLiveResponse { keys: keys.map(Bytes::from).into(), ..head.clone() }.encode_to_vec();
        assert_eq!([head.encode_to_vec(), LeaseKeys::from_iter(keys).encoded().into()].concat(), whole);
    }
}
