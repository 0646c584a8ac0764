//! What every simulated run needs: scenarios, faults, clients, and the record of the run.
//!
//! It joins the simulated machines of `detcd-world` with the checkers of `detcd-oracle`. `detcd-programs` and
//! `detcd-selftest` are built on it, and `detcd-engine` puts all three together. Each module may use the ones listed
//! before it:
//!
//! 1. `fields` reads TOML tables.
//! 2. `monitor` observes a run, keeps its history and hash, and feeds the checkers.
//! 3. `injected_bugs` proves the checkers. `workload` has the clients and the operator.
//! 4. `faults` has what can go wrong.
//! 5. `scenario` reads what is to happen, and plans it from the seed.
//! 6. `injector` injects the planned faults.
//! 7. `run` has the settings and the results of a run.
pub mod faults;
pub mod fields;
pub mod injected_bugs;
pub mod injector;
pub mod monitor;
pub mod run;
pub mod scenario;
pub mod workload;
