//! A Kubernetes control plane for the simulator. The API server, the controller manager and kubectl are the real
//! binaries, which run as guests. This crate has what surrounds them:
//!
//! - `launch` has their commands and files.
//! - `balancer` gives all API servers one address, and `client` calls them.
//! - `objects` reads what the API server stores, and `requests` reads what programs ask of it.
//! - `cache` keeps the objects for the stand-ins. These are `scheduler`, `kubelet`, `services` and `cert_manager`.
//! - `rival` is the other client with which a program's write conflicts.
//! - `tls` has the cluster's CA, and TLS without random numbers.
//!
//! The calls of programs cross the network as plain HTTP, so that the simulator sees each of them. Beside each API
//! server, `kubectl proxy` adds TLS. The API server stores JSON, so this crate needs none of the types of Kubernetes.
mod balancer;
mod cache;
mod cert_manager;
mod client;
mod json;
pub mod kubelet;
pub mod launch;
mod objects;
mod requests;
mod rival;
mod scheduler;
mod services;
pub mod tls;

pub use self::{
    balancer::{ADDRESS, Balancer, HOST, SECURE_ADDRESS, Server},
    cache::Cache,
    cert_manager::CertManager,
    client::{Client, is_ready},
    objects::{Object, revisions_in},
    requests::{missing_permission, read_request},
    rival::Rival,
    services::{Services, domains_of, is_pod_address},
};
