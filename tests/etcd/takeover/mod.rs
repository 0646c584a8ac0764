//! detcd takes over the data directories of real etcd clusters, and then etcd takes them back.
//!
//! [`histories`] change the members of a cluster in every way that etcd knows. Afterwards every member starts as detcd
//! on its directory. It must serve each acknowledged write and the correct list of members, and a majority of the
//! voters must be both necessary and sufficient for a quorum. Then every member starts as the same etcd again, which
//! must serve the same data.
//!
//! `cargo xtask takeover` installs more versions of etcd, and runs all histories with each.
mod archives;
mod expected;
mod histories;
mod original;

use self::{
    expected::Expected,
    histories::{HISTORIES, History, LEFT_BEHIND, RESTORED},
    original::{Original, Settings},
    versions::DETCD,
};
use detcd_tests::support::{Addresses, Cluster, ReferenceEtcd, binaries::detcd, clients::versions};
use std::{
    env,
    fmt::Debug,
    path::{Path, PathBuf},
    thread,
};

/// The highest number of members in a history, which is also the number of addresses reserved for them.
const ADDRESSES: usize = 5;

/// The number of clusters that run at the same time.
const PARALLEL_MAX: usize = 6;

/// Each history runs once without snapshots and once with them.
const SETTINGS: [Settings; 2] = [
    Settings { snapshot_count: None, signal: libc::SIGTERM, remove_snap_files: false },
    Settings { snapshot_count: Some(10), signal: libc::SIGKILL, remove_snap_files: false },
];

static WITHOUT_SNAP_FILES: (&History, Settings) =
    (&LEFT_BEHIND, Settings { snapshot_count: Some(10), signal: libc::SIGTERM, remove_snap_files: true });

#[test]
fn the_first_archived_directory_is_taken_over() {
    take_over_archives(archives::all()[..1].to_vec());
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn the_other_archived_directories_are_taken_over() {
    take_over_archives(archives::all()[1..].to_vec());
}

fn take_over_archives(archives: Vec<PathBuf>) {
    let _lock = archives::lock_addresses();
    in_parallel(archives, |archive| {
        let (mut cluster, mut expected) = archives::read(archive);
        serve(&detcd(), &mut cluster, &mut expected);
    });
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn directories_of_etcd_35_are_taken_over_and_given_back() {
    let reference = ReferenceEtcd::find();
    let etcd = reference.etcd_35();
    in_parallel(one_run_of_each_history(), |(history, settings)| take_over(&etcd, &etcd, history, *settings));
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn directories_of_etcd_36_are_taken_over_and_given_back() {
    let reference = ReferenceEtcd::find();
    let etcd = reference.etcd();
    let mut runs = one_run_of_each_history();
    runs.push(WITHOUT_SNAP_FILES);
    in_parallel(runs, |(history, settings)| take_over(&etcd, &etcd, history, *settings));
}

fn one_run_of_each_history() -> Vec<(&'static History, Settings)> {
    HISTORIES.iter().zip(SETTINGS.into_iter().cycle()).collect()
}

#[test]
#[ignore = "needs many versions of etcd: run cargo xtask takeover"]
fn directories_of_a_release_are_taken_over_and_given_back() {
    let from = env::var_os("DETCD_FROM").expect("DETCD_FROM is the path of the etcd to take over from");
    let to = env::var_os("DETCD_TO").expect("DETCD_TO is the path of the etcd that gets the directories back");
    let restored = Path::new(&from).with_file_name("etcdctl").is_file().then_some(&RESTORED);
    for settings in SETTINGS {
        let runs = HISTORIES.iter().chain(restored).map(|history| (history, settings)).collect();
        in_parallel(runs, |(history, settings)| take_over(Path::new(&from), Path::new(&to), history, *settings));
    }
    let (history, settings) = WITHOUT_SNAP_FILES;
    take_over(Path::new(&from), Path::new(&to), history, settings);
}

#[test]
#[ignore = "writes tests/data/etcd-files/clusters: run cargo xtask takeover --archive"]
fn directories_are_archived() {
    let etcd = env::var_os("DETCD_FROM").expect("DETCD_FROM is the path of the etcd that writes the directories");
    let release = env::var("DETCD_RELEASE").expect("DETCD_RELEASE is the version of that etcd");
    let first = env::var("DETCD_FIRST_ARCHIVE").expect("DETCD_FIRST_ARCHIVE is the number of the first archive");
    let first: u8 = first.parse().expect("a number below 256");
    let _lock = archives::lock_addresses();
    let runs = one_run_of_each_history().into_iter().zip(first..).collect();
    in_parallel(runs, |((history, settings), number)| {
        let addresses = archives::addresses(*number, ADDRESSES as u8);
        let mut original = Original::start(Path::new(&etcd), addresses, history.initial, *settings);
        (history.run)(&mut original);
        let (cluster, expected) = original.finish();
        archives::write(&format!("{release}-{}", history.name), &cluster, &expected);
    });
}

/// Runs several cases at a time, because their members mostly wait. Fails if one fails.
fn in_parallel<Case: Debug + Sync>(cases: Vec<Case>, run: impl Fn(&Case) + Sync) {
    let run = &run;
    for group in cases.chunks(PARALLEL_MAX) {
        thread::scope(|scope| {
            let threads: Vec<_> = group.iter().map(|case| (case, scope.spawn(move || run(case)))).collect();
            let failed = threads.into_iter().filter_map(|(case, thread)| thread.join().is_err().then_some(case));
            let failed: Vec<_> = failed.collect();
            assert!(failed.is_empty(), "failed: {failed:?}");
        });
    }
}

/// Creates a cluster with the etcd binary `from`, runs it with detcd, and then runs it with the etcd binary `to`.
fn take_over(from: &Path, to: &Path, history: &History, settings: Settings) {
    let mut original = Original::start(from, Addresses::reserve(ADDRESSES), history.initial, settings);
    (history.run)(&mut original);
    let (mut cluster, mut expected) = original.finish();
    serve(&detcd(), &mut cluster, &mut expected);
    versions::wait_for(DETCD, &cluster);
    let version = versions::of_binary(to);
    if version < DETCD {
        versions::downgrade(version, &cluster);
    }
    stop(&mut cluster);
    serve(to, &mut cluster, &mut expected);
}

/// Starts all members with this binary, and checks what they serve.
fn serve(binary: &Path, cluster: &mut Cluster, expected: &mut Expected) {
    cluster.members.iter_mut().for_each(|member| member.set_binary(binary));
    expected.check_all(cluster);
    expected.check_quorum(cluster);
}

fn stop(cluster: &mut Cluster) {
    cluster.members.iter_mut().for_each(|member| _ = member.stop());
}
