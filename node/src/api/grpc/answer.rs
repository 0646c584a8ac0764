//! The answers of the KV service in protobuf.
//!
//! A large answer is encoded while it is sent. Until then it refers to the store's own records, at eight bytes each. So
//! a client that reads slowly costs little memory, and encoding never keeps a thread from other clients for long.
use std::{collections::VecDeque, vec};

use bytes::Bytes;
use detcd_core::{
    mvcc::{Fields, RangeResult, Record, Value},
    state_machine::{OpResponse, Response},
};
use prost::Message as _;

use crate::proto::{
    etcdserverpb::{
        DeleteRangeResponse, PutResponse, RangeResponse, RangeStreamResponse, ResponseHeader, ResponseOp, TxnResponse,
    },
    wire,
};

/// An answer is sent in chunks of this size.
pub const CHUNK_BYTES: usize = 64 << 10;
/// A list of records that is larger than this many bytes is encoded lazily, while the answer is being sent.
const LIST_BYTES: usize = 128;
/// A message of a streamed range ends once its keys and values have reached this many bytes.
const STREAMED_BYTES: usize = 512 << 10;
/// A message of a streamed range ends once it has this many records, even if it is below [`STREAMED_BYTES`].
const STREAMED_RECORDS: usize = 4_096;

/// A protobuf message in which long lists of records are not encoded yet.
#[derive(Default)]
pub struct Answer {
    parts: VecDeque<Part>,
    /// Whether the answer is several messages, each with gRPC's prefix.
    pub is_stream: bool,
}

enum Part {
    Bytes(Vec<u8>),
    /// Protobuf fields that another thread has already encoded. They may be long.
    Fields(Bytes),
    Records(Records),
}

/// A repeated field of `mvccpb.KeyValue`.
struct Records {
    field: u32,
    keys_only: bool,
    /// The encoded length of the records that remain to be sent, in bytes.
    len: usize,
    /// The length of the longest record.
    longest: usize,
    rest: vec::IntoIter<Record>,
}

impl Records {
    /// Returns the record's fields as they are sent to the client. The value is left out if the client asked for keys
    /// only.
    fn fields<'a>(&self, record: &'a Record) -> Fields<'a> {
        let fields = record.fields();
        if self.keys_only { Fields { value: Value::default(), ..fields } } else { fields }
    }

    /// Returns the encoded size of one record in bytes, including its protobuf tag and length prefix.
    fn len_of(&self, record: &Record) -> usize {
        let len = self.fields(record).proto_len();
        wire::delimited_len(self.field, len)
    }

    fn put(&self, record: &Record, out: &mut Vec<u8>) {
        let fields = self.fields(record);
        wire::put_prefix(self.field, fields.proto_len(), out);
        fields.put_proto(out);
    }
}

/// Returns the memory that references to this many records take, in bytes.
pub fn memory_of(records: usize) -> usize {
    records * size_of::<Record>()
}

impl Answer {
    pub fn range(header: &ResponseHeader, result: RangeResult, keys_only: bool) -> Answer {
        let mut answer = Answer::with_header(header);
        answer.records(RangeResponse::KVS, result.records, keys_only);
        answer.number(RangeResponse::MORE, u64::from(result.more));
        answer.number(RangeResponse::COUNT, result.count as u64);
        answer
    }

    /// Makes a stream of `RangeStreamResponse` messages. Only the last one has a header and the count.
    pub fn range_stream(header: &ResponseHeader, mut result: RangeResult, keys_only: bool) -> Answer {
        let mut stream = Answer { is_stream: true, ..Answer::default() };
        let mut bytes = 0;
        for record in std::mem::take(&mut result.records) {
            if bytes >= STREAMED_BYTES || result.records.len() == STREAMED_RECORDS {
                let mut part = Answer::default();
                part.records(RangeResponse::KVS, std::mem::take(&mut result.records), keys_only);
                stream.streamed(part);
                bytes = 0;
            }
            bytes += record.key().len() + if keys_only { 0 } else { record.value().len() };
            result.records.push(record);
        }
        stream.streamed(Answer::range(header, result, keys_only));
        stream
    }

    /// Appends one `RangeStreamResponse` message, which wraps this encoded `RangeResponse`.
    fn streamed(&mut self, response: Answer) {
        let len = wire::delimited_len(RangeStreamResponse::RANGE_RESPONSE, response.len());
        self.bytes().push(0);
        self.bytes().extend_from_slice(&(len as u32).to_be_bytes());
        self.nested(RangeStreamResponse::RANGE_RESPONSE, response);
    }

    pub fn encoded(message: Vec<u8>) -> Answer {
        Answer { parts: [Part::Bytes(message)].into(), is_stream: false }
    }

    pub fn followed_by(mut self, fields: Bytes) -> Answer {
        self.parts.push_back(Part::Fields(fields));
        self
    }

    /// Builds the answer to a write or a transaction.
    pub fn of(header: &ResponseHeader, outcome: Response) -> Answer {
        match outcome {
            Response::Put { previous } => Answer::put(header, previous),
            Response::Delete { deleted, previous } => Answer::delete(header, deleted, previous),
            Response::Txn { succeeded, responses } => Answer::txn(header, succeeded, responses),
            Response::Done => Answer::with_header(header),
            other => unreachable!("not the outcome of a request to this service: {other:?}"),
        }
    }

    pub fn put(header: &ResponseHeader, previous: Option<Record>) -> Answer {
        let mut answer = Answer::with_header(header);
        answer.records(PutResponse::PREV_KV, previous.into_iter().collect(), false);
        answer
    }

    pub fn delete(header: &ResponseHeader, deleted: i64, previous: Vec<Record>) -> Answer {
        let mut answer = Answer::with_header(header);
        answer.number(DeleteRangeResponse::DELETED, deleted as u64);
        answer.records(DeleteRangeResponse::PREV_KVS, previous, false);
        answer
    }

    pub fn txn(header: &ResponseHeader, succeeded: bool, responses: Vec<OpResponse>) -> Answer {
        let mut answer = Answer::with_header(header);
        answer.number(TxnResponse::SUCCEEDED, u64::from(succeeded));
        for response in responses {
            match response.response {
                Response::Put { previous: None } => answer.put_in_txn(response.revision.0),
                _ => answer.nested(TxnResponse::RESPONSES, Answer::op(response)),
            }
        }
        answer
    }

    /// Appends the response to a put that returns no previous version. The bytes are the same as those of
    /// [`Answer::op`], but this makes no allocation per put, because a transaction may have 160,000 puts.
    fn put_in_txn(&mut self, revision: i64) {
        let header = ResponseHeader { revision, ..ResponseHeader::default() };
        let put_len = wire::delimited_len(PutResponse::HEADER, header.encoded_len());
        let bytes = self.bytes();
        wire::put_prefix(TxnResponse::RESPONSES, wire::delimited_len(ResponseOp::RESPONSE_PUT, put_len), bytes);
        wire::put_prefix(ResponseOp::RESPONSE_PUT, put_len, bytes);
        wire::put_message(PutResponse::HEADER, &header, bytes);
    }

    /// Encodes the response of one operation in a transaction. Its header has a revision and nothing else. The header
    /// of a nested transaction is empty, as in etcd.
    fn op(OpResponse { revision, response }: OpResponse) -> Answer {
        let header = ResponseHeader { revision: revision.0, ..ResponseHeader::default() };
        let (field, response) = match response {
            Response::Range { result, keys_only } => {
                (ResponseOp::RESPONSE_RANGE, Answer::range(&header, result, keys_only))
            }
            Response::DeferredRange(range) => {
                (ResponseOp::RESPONSE_RANGE, Answer::range(&header, range.read(), range.keys_only()))
            }
            Response::Put { previous } => (ResponseOp::RESPONSE_PUT, Answer::put(&header, previous)),
            Response::Delete { deleted, previous } => {
                (ResponseOp::RESPONSE_DELETE_RANGE, Answer::delete(&header, deleted, previous))
            }
            Response::Txn { succeeded, responses } => {
                (ResponseOp::RESPONSE_TXN, Answer::txn(&ResponseHeader::default(), succeeded, responses))
            }
            other => unreachable!("{other:?} is not the response of an operation in a transaction"),
        };
        let mut op = Answer::default();
        op.nested(field, response);
        op
    }

    pub fn with_header(header: &ResponseHeader) -> Answer {
        let mut answer = Answer::default();
        // Every response has its header in this field.
        wire::put_message(RangeResponse::HEADER, header, answer.bytes());
        answer
    }

    /// Returns the buffer at the end of the message, to which further bytes can be appended.
    fn bytes(&mut self) -> &mut Vec<u8> {
        if !matches!(self.parts.back(), Some(Part::Bytes(_))) {
            self.parts.push_back(Part::Bytes(Vec::new()));
        }
        let Some(Part::Bytes(bytes)) = self.parts.back_mut() else { unreachable!("it was just added") };
        bytes
    }

    fn number(&mut self, field: u32, number: u64) {
        if number != 0 {
            wire::put_number(field, number, self.bytes());
        }
    }

    fn records(&mut self, field: u32, records: Vec<Record>, keys_only: bool) {
        let mut records = Records { field, keys_only, len: 0, longest: 0, rest: records.into_iter() };
        let lens = records.rest.as_slice().iter().map(|record| records.len_of(record));
        (records.len, records.longest) = lens.fold((0, 0), |(sum, longest), len| (sum + len, longest.max(len)));
        if records.len > LIST_BYTES {
            return self.parts.push_back(Part::Records(records));
        }
        let bytes = self.bytes();
        bytes.reserve(records.len);
        records.rest.as_slice().iter().for_each(|record| records.put(record, bytes));
    }

    fn nested(&mut self, field: u32, message: Answer) {
        wire::put_prefix(field, message.len(), self.bytes());
        for part in message.parts {
            match part {
                Part::Bytes(bytes) => self.bytes().extend_from_slice(&bytes),
                records => self.parts.push_back(records),
            }
        }
    }

    /// Returns the number of bytes that remain to be sent.
    pub fn len(&self) -> usize {
        let len = |part: &Part| match part {
            Part::Bytes(bytes) => bytes.len(),
            Part::Fields(fields) => fields.len(),
            Part::Records(records) => records.len,
        };
        self.parts.iter().map(len).sum()
    }

    /// Returns the memory that the answer takes until it is sent, in bytes, including two chunks on their way to the
    /// client.
    pub fn memory(&self) -> usize {
        let (mut parts, mut longest) = (0, 0);
        for part in &self.parts {
            match part {
                Part::Bytes(bytes) => parts += bytes.len(),
                Part::Fields(fields) => parts += fields.len(),
                Part::Records(records) => {
                    parts += memory_of(records.rest.len());
                    longest = longest.max(records.longest);
                }
            }
        }
        parts + self.len().min(2 * (CHUNK_BYTES + longest))
    }

    /// Returns the bytes of `start` followed by the next chunk of the answer, or `None` if nothing is left. A chunk may
    /// exceed [`CHUNK_BYTES`], but only by one record, or by the fields between two long lists of records.
    pub fn next_chunk(&mut self, start: &[u8]) -> Option<Vec<u8>> {
        self.parts.front()?;
        let mut chunk = Vec::with_capacity(start.len() + self.len().min(CHUNK_BYTES + CHUNK_BYTES / 4));
        chunk.extend_from_slice(start);
        while chunk.len() < CHUNK_BYTES {
            match self.parts.front_mut() {
                Some(Part::Bytes(bytes)) => {
                    chunk.extend_from_slice(bytes);
                    self.parts.pop_front();
                }
                Some(Part::Fields(fields)) => {
                    chunk.extend_from_slice(&fields.split_to(fields.len().min(CHUNK_BYTES - chunk.len())));
                    if fields.is_empty() {
                        self.parts.pop_front();
                    }
                }
                Some(Part::Records(records)) => match records.rest.next() {
                    Some(record) => {
                        let before = chunk.len();
                        records.put(&record, &mut chunk);
                        records.len -= chunk.len() - before;
                        if records.rest.len() == 0 {
                            self.parts.pop_front();
                        }
                    }
                    None => unreachable!("a list that is empty is no part"),
                },
                None => break,
            }
        }
        Some(chunk)
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::{mvcc::Store, types::LeaseId};

    use super::*;
    use crate::proto::etcdserverpb as pb;

    #[test]
    fn long_fields_leave_in_chunks() {
        let fields: Vec<u8> = (0..2 * CHUNK_BYTES).map(|at| (at % 251) as u8).collect();
        let mut answer = Answer::encoded(vec![1, 2]).followed_by(fields.clone().into());
        assert_eq!(answer.len(), 2 + fields.len());
        let chunks: Vec<_> = std::iter::from_fn(|| answer.next_chunk(&[])).collect();
        assert_eq!(chunks.iter().map(Vec::len).collect::<Vec<_>>(), [CHUNK_BYTES, CHUNK_BYTES, 2]);
        assert_eq!(chunks.concat(), [vec![1, 2], fields].concat());
    }

    #[test]
    fn the_messages_of_a_stream_add_up_to_the_answer() {
        let header = ResponseHeader { revision: 7, ..ResponseHeader::default() };
        let bytes_of = |mut answer: Answer| std::iter::from_fn(|| answer.next_chunk(&[])).flatten().collect::<Vec<_>>();
        let cases = [(vec![], 1), (vec![5; STREAMED_RECORDS + 1], 2), (vec![STREAMED_BYTES, 1, STREAMED_BYTES, 1], 3)];
        for (lens, expected) in cases {
            let result = || RangeResult { records: records(&lens), more: true, count: 9 };
            let mut stream = Bytes::from(bytes_of(Answer::range_stream(&header, result(), false)));
            let mut parts = Vec::new();
            while let Some([0, len @ ..]) = stream.first_chunk::<5>().copied() {
                let message = stream.split_to(5 + u32::from_be_bytes(len) as usize).split_off(5);
                parts.push(pb::RangeStreamResponse::decode(message).unwrap().range_response.unwrap());
            }
            assert_eq!((parts.len(), parts.iter().filter(|part| part.header.is_some()).count()), (expected, 1));
            let kvs = parts.iter().flat_map(|part| part.kvs.clone()).collect();
            let merged = pb::RangeResponse { kvs, ..parts.pop().unwrap() };
            assert_eq!(merged.encode_to_vec(), bytes_of(Answer::range(&header, result(), false)));
        }
    }

    /// Records whose values have these lengths.
    fn records(lens: &[usize]) -> Vec<Record> {
        let mut store = Store::default();
        for (number, len) in lens.iter().enumerate() {
            let mut writer = store.write();
            writer.put(format!("key {number}").as_bytes(), &vec![b'v'; *len], LeaseId(number as i64));
            writer.finish();
        }
        store.history(detcd_core::types::Revision(0)).cloned().collect()
    }

    fn encoded(mut answer: Answer) -> Vec<u8> {
        let (len, mut bytes) = (answer.len(), Vec::new());
        while let Some(chunk) = answer.next_chunk(&[]) {
            assert!(chunk.len() <= 3 * CHUNK_BYTES);
            bytes.extend_from_slice(&chunk);
        }
        assert_eq!((bytes.len(), answer.len()), (len, 0));
        bytes
    }

    fn header() -> pb::ResponseHeader {
        pb::ResponseHeader { cluster_id: u64::MAX, member_id: 7, revision: 300, raft_term: 2 }
    }

    #[test]
    fn answers_are_what_prost_encodes() {
        for lens in [&[][..], &[0, 1, 200], &[CHUNK_BYTES; 5], &[10; 9_000]] {
            let (records, header) = (records(lens), header());
            let kvs = |keys_only: bool| {
                let kv = |record: &Record| match record.to_proto() {
                    kv if keys_only => crate::proto::mvccpb::KeyValue { value: Bytes::new(), ..kv },
                    kv => kv,
                };
                records.iter().map(kv).collect::<Vec<_>>()
            };
            let range = |header, kvs| pb::RangeResponse { header, kvs, more: true, count: 5 };
            let result = || RangeResult { records: records.clone(), count: 5, more: true };
            for keys_only in [false, true] {
                let expected = range(Some(header), kvs(keys_only)).encode_to_vec();
                assert!(encoded(Answer::range(&header, result(), keys_only)) == expected);
            }
            let deleted = pb::DeleteRangeResponse { header: Some(header), deleted: 3, prev_kvs: kvs(false) };
            assert!(encoded(Answer::delete(&header, 3, records.clone())) == deleted.encode_to_vec());

            let revision = detcd_core::types::Revision(9);
            let op = |response| OpResponse { revision, response };
            let read = || op(Response::Range { result: result(), keys_only: false });
            let inner = Response::Txn { succeeded: false, responses: vec![read()] };
            let put = Response::Put { previous: records.first().cloned() };
            let answer = Answer::txn(&header, true, vec![read(), op(put), op(inner), read()]);

            use pb::response_op::Response as Wire;
            let op_header = || Some(pb::ResponseHeader { revision: 9, ..Default::default() });
            let op = |response| pb::ResponseOp { response: Some(response) };
            let read = || op(Wire::ResponseRange(range(op_header(), kvs(false))));
            let inner = pb::TxnResponse {
                header: Some(pb::ResponseHeader::default()),
                succeeded: false,
                responses: vec![read()],
            };
            let put = pb::PutResponse { header: op_header(), prev_kv: kvs(false).first().cloned() };
            let responses = vec![read(), op(Wire::ResponsePut(put)), op(Wire::ResponseTxn(inner)), read()];
            let expected = pb::TxnResponse { header: Some(header), succeeded: true, responses };
            assert!(encoded(answer) == expected.encode_to_vec());
        }
    }
}
