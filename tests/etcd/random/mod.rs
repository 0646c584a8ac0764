//! Random requests get the same answers from etcd 3.6, from detcd and from the simulator's model. Only this folder uses
//! the simulator's library.
//!
//! `requests` is the generator that the other three modules use. `DETCD_REQUESTS` sets the number of requests, and
//! `DETCD_SEED` the first seed.
mod access;
pub mod differential;
mod model;
mod requests;
