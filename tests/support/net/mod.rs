//! Clients for the protocols in which tests talk to a server. They use no other module of `support`.
pub mod grpc;
pub mod http;
pub mod http2;
