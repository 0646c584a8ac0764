//! The simulator: runs a whole cluster with its clients and faults in one thread, from one seed.
//!
//! It joins the simulated machines of `detcd-world` with the checkers of `detcd-oracle`. `cargo sim` and `detcd-test`
//! are built on it, and it exports what they need. Each module may use the ones listed before it:
//!
//! 1. `fields` reads TOML tables.
//! 2. `monitor`: observes a run, keeps its history and hash, and feeds the checkers.
//! 3. `injected_bugs` proves the checkers. `workload` has the clients and the operator.
//! 4. `programs`: a user's own programs, and their checks. `faults`: what can go wrong.
//! 5. `scenario`: reads what is to happen, and plans it from the seed.
//! 6. `engine`: executes a plan.
//! 7. `report`: shows the result.
pub mod engine;
pub mod faults;
pub mod fields;
pub mod injected_bugs;
pub mod monitor;
pub mod programs;
pub mod report;
pub mod scenario;
pub mod workload;
