//! Decodes and checks a transaction. A long one is decoded on another thread, and may have to wait in a queue first.
use bytes::Bytes;
use detcd_core::{
    error::RequestError,
    limits::STEP_WORK_MAX,
    state_machine::command::{Txn, count_operations, has_only_ranges},
};
use tonic::{Status, metadata::MetadataMap};

use super::{status::status, unary, unary::DECODED_BYTES_MAX};
use crate::{
    api::{Api, check},
    gate::DecodePermit,
    proto::etcdserverpb::TxnRequest,
};

/// A decoded transaction, or the error that makes it invalid. A malformed message gives a [`Status`] instead.
type Checked = Result<Txn, RequestError>;

/// The kind of transaction that a quick scan finds in a long message.
enum Content {
    /// A transaction with few operations. Its message is long only because of its values, so it must not queue behind
    /// transactions with many operations.
    FewOperations(Checked),
    OnlyRanges,
    Other,
}

impl Api {
    pub(crate) async fn decode_txn(
        &self,
        metadata: &MetadataMap,
        message: Bytes,
    ) -> Result<(Checked, Option<DecodePermit>), Status> {
        if message.len() <= DECODED_BYTES_MAX {
            return Ok((decode(message, self.txn_ops_max)?, None));
        }
        Box::pin(self.decode_long_txn(metadata, message)).await
    }

    async fn decode_long_txn(
        &self,
        metadata: &MetadataMap,
        message: Bytes,
    ) -> Result<(Checked, Option<DecodePermit>), Status> {
        let ops_max = self.txn_ops_max;
        let who = self.credentials(metadata);
        let copy = message.clone();
        let decode_permit = match self.decoders.run(move || content(copy, ops_max)).await? {
            Content::FewOperations(checked) => return Ok((checked, None)),
            Content::OnlyRanges if !self.gate.is_anonymous(&who) => None,
            Content::OnlyRanges | Content::Other => {
                self.check_leader(metadata).await?;
                Some(self.gate.wait_to_decode(&who, message.len()).await.map_err(status)?)
            }
        };
        let permit = self.long_requests.acquire(1).await;
        let decoded = permit.run(&*self.host.threads, move || decode(message, ops_max)).await;
        Ok((decoded.ok_or(status(RequestError::Stopped))??, decode_permit))
    }
}

fn content(message: Bytes, ops_max: usize) -> Result<Content, Status> {
    match count_operations(&message, STEP_WORK_MAX) {
        Some(_) => decode(message, ops_max).map(Content::FewOperations),
        None if has_only_ranges(&message) => Ok(Content::OnlyRanges),
        None => Ok(Content::Other),
    }
}

fn decode(message: Bytes, ops_max: usize) -> Result<Checked, Status> {
    let request: TxnRequest = unary::decode_here(message)?;
    let txn = check::operations(&request, ops_max).and_then(|()| Txn::try_from(request));
    Ok(txn.and_then(|txn| check::duplicates(&txn).map(|()| txn)))
}
