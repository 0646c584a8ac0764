//! gRPC for all services: decodes requests, and encodes answers and statuses.
//!
//! This module may use `check`, but no service.
pub(crate) mod answer;
pub(crate) mod call;
mod decode_txn;
mod decompression;
pub(crate) mod grpc_go;
pub mod status;
pub(crate) mod unary;
