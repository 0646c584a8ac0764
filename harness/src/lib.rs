//! Tests your service and its etcd client against a cluster that fails.
//!
//! ```ignore
//! #[test]
//! #[should_panic = "writes with token"]
//! fn only_the_holder_of_the_lock_writes() {
//!     detcd_test::run(|world| async move {
//!         let report = world.fenced("report");
//!         let [a, _b] = ["a", "b"].map(|name| start_worker(&world, name, &report, Old));
//!         sleep(Duration::from_secs(5)).await;
//!         a.pause();
//!         sleep(Duration::from_secs(10)).await; // simulated: this takes milliseconds
//!         a.resume();
//!         sleep(Duration::from_secs(1)).await;
//!     });
//! }
//! ```
//!
//! Two workers want to write a report, and the lock lets only one of them. The test finds the seed in which `a` has it, is paused until
//! its lease has run out, and then writes although `b` has the lock. So the report must compare the tokens of its writers.
//!
//! Three members of detcd, which speaks etcd's API, run on simulated machines with a simulated network, disks and clocks, all in one
//! thread. Your service runs on machines of its own ([`World::start`]), so it can be paused, killed and cut off, too. Its client is the
//! public crate `etcd-client`, unchanged, with its feature `raw-channel`:
//!
//! ```ignore
//! world.start("a", |network| async move {
//!     let client = Client::from_channel(Channel::Custom(network.default_channel().into()), None).await.unwrap();
//!     my_service::run(client).await;
//! });
//! ```
//!
//! [`Network::default_channel`] behaves as the client does in production without options. If your service sets pings or timeouts, give
//! the same to [`Network::channel_with`].
//!
//! `examples/rust` in the repository of detcd has this test and those of five other services, each with a bug that real services had.
//!
//! The test runs with 20 seeds. Each seed decides everything that is left to chance: how long messages take, in which order tasks
//! run, and when the faults of [`Test::scenario`] come. If a run fails, the test leaves out the faults of the scenario that the failure
//! does not need. Then it names the seed, what went wrong first and what led to it, the page of the run, and the command that repeats
//! it. It tries that command first, and says so if the run is then another one.
//!
//! # Checks
//!
//! | what users rely on | check |
//! |---|---|
//! | one holder at a time | [`World::exclusive`] |
//! | a program that has lost a lock does not write any more | [`World::fenced`] |
//! | the holder of a lock has its key and its lease | [`World::holds`] |
//! | a cache that is fed by watches equals the store | [`World::equals_store`] |
//! | nothing is applied twice | [`World::applied`] |
//! | every call ends in its time | [`World::in_time`] |
//!
//! [`World::fail`] ends the run for any other reason, from any task, and [`World::note`] leaves an event that explains it.
//!
//! A check that runs with no seed fails the test. See [`Test::must_run`] and [`Test::need_not_run`].
//!
//! # Faults
//!
//! | when | how |
//! |---|---|
//! | now | the methods of [`Machine`], [`World::inject`] for all other kinds, [`World::change_leader`], [`World::compact`], [`World::end_lease`] |
//! | when a member does something | [`World::inject`] with `when`, or [`World::event`] |
//! | at random times | [`Test::scenario`] |
//!
//! # What a program must keep to
//!
//! A program that does not keep to this runs as its binary: [`World::start_command`].
//!
//! It gets its channel from [`Network`], and opens no socket. It starts no thread and does not call `spawn_blocking`. Its
//! `tokio::select!` has `biased;`. The manual, `docs/guides/detcd-test.md` in the repository of detcd, has all rules and their reasons.
mod again;
mod checks;
mod command;
mod environment;
mod happenings;
mod network;
mod report;
mod runtime;
mod shrink;
mod store;
mod tally;
mod test;
mod threads;
mod world;

pub use self::{
    checks::{Applied, Exclusive, Fenced, Holds, Inside},
    command::Command,
    network::{BalancedChannel, ClientSettings, Network},
    report::Failure,
    test::{Test, run},
    world::{Machine, World},
};
/// Tokio's, so that a test needs no dependency for it.
pub use tokio::time::sleep;
