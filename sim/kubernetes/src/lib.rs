//! A Kubernetes control plane for the simulator. The API server, the controller manager and kubectl are the real
//! binaries, which run as guests. This crate has what surrounds them:
//!
//! - `launch` has their commands and files.
//! - `balancer` gives all API servers one address, and `client` calls them.
//! - `kubelet` lets pods run and end, and binds volume claims.
//! - `objects` reads what the API server stores, and `requests` reads what programs ask of it.
//! - `rival` is the other client with which a program's write conflicts.
//!
//! Programs speak plain HTTP, so that the simulator sees each of their calls. Beside each API server, `kubectl proxy`
//! adds TLS and the credentials. The API server stores JSON, so this crate needs none of the types of Kubernetes.
mod balancer;
mod client;
mod kubelet;
mod launch;
mod objects;
mod requests;
mod rival;

pub use self::{
    balancer::{ADDRESS, Balancer, HOST, Server},
    client::{Client, is_ready},
    kubelet::{Kubelet, PodTimes},
    launch::{Binaries, KUBECONFIG, Launch, api_server, client_files, controller_manager, kubectl},
    objects::{Object, revisions_in},
    requests::read_request,
    rival::Rival,
};
