//! The simulator: runs a whole cluster with its clients, disks, network and clocks in one thread, from one seed.
//!
//! `cargo sim` and `detcd-test` are built on it, and it exports what they need. Each module may use the ones listed
//! before it:
//!
//! 1. `world`: the executor, disks, network, clocks and processes. It does not know that it is part of a test.
//! 2. `history`: the events of a run. `model` is what a correct etcd answers, and `describe` puts both into words.
//! 3. `checkers`: one guarantee each, checked against the history as it grows. `fields` reads TOML tables.
//! 4. `monitor`: observes a run, keeps its history and hash, and feeds the checkers.
//! 5. `injected_bugs` proves the checkers. `workload` has the clients and the operator.
//! 6. `programs`: a user's own programs, and their checks. `faults`: what can go wrong.
//! 7. `scenario`: reads what is to happen, and plans it from the seed.
//! 8. `engine`: executes a plan.
//! 9. `report`: shows the result.
pub mod checkers;
pub mod describe;
pub mod engine;
pub mod faults;
pub mod fields;
pub mod history;
pub mod injected_bugs;
pub mod model;
pub mod monitor;
pub mod programs;
pub mod report;
pub mod scenario;
pub mod workload;
pub mod world;
