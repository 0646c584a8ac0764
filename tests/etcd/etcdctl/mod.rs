//! `etcdctl` prints the same with detcd as with etcd. Each script runs against both servers, on the same ports one
//! after the other, and stdout, stderr and exit codes are compared.
//!
//! With both servers, our own `etcdctl` prints the same as etcd 3.6's, except for the hints that accompany an error.
//!
//! To add a case, add a line to a file in `scripts/`. `SCRIPT=name` runs one file only.
mod tls;

use detcd_tests::support::{
    Addresses, Certificates, Cluster, Ctl, Kind, ReferenceEtcd, files,
    script::{self, Outcome, Step, mask::without_remarks},
};
use std::{env, fs, path::Path, sync::Arc, thread};

/// The number of scripts that run at the same time. Most of their time is waiting for clusters to start.
const PARALLEL_SCRIPTS: usize = 3;

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcdctl_35_one_member() {
    compare(Ctl::V35, Setup::plain(1), &[]);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcdctl_36_and_ours_one_member() {
    compare(Ctl::Ours, Setup::plain(1), &[]);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcdctl_35_three_members() {
    compare(Ctl::V35, Setup::plain(3), &[]);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcdctl_36_and_ours_three_members() {
    compare(Ctl::Ours, Setup::plain(3), &[]);
}

/// The cluster that a script runs against.
#[derive(Debug, Clone)]
struct Setup {
    members: usize,
    tls: Option<Arc<Certificates>>,
}

impl Setup {
    fn plain(members: usize) -> Setup {
        Setup { members, tls: None }
    }

    fn addresses(&self) -> Addresses {
        if self.tls.is_some() { Addresses::reserve_tls(self.members) } else { Addresses::reserve(self.members) }
    }

    fn start(&self, kind: Kind, reference: &ReferenceEtcd, addresses: &Addresses) -> Cluster {
        let mut cluster = match &self.tls {
            Some(certificates) => Cluster::prepare_tls(&reference.server(kind), addresses, certificates),
            None => Cluster::prepare(&reference.server(kind), addresses),
        };
        cluster.members.iter_mut().for_each(|member| member.set("bcrypt-cost", "4"));
        cluster.start_all();
        cluster
    }
}

/// Runs the scripts named in `only`, or all scripts if it is empty, against both servers. If `ctl` is [`Ctl::Ours`],
/// they also run with [`Ctl::V36`], to compare the two clients.
fn compare(ctl: Ctl, setup: Setup, only: &[&str]) {
    let reference = ReferenceEtcd::find();
    let (mut commands, mut reports) = (0, Vec::new());
    for some in scripts(only).chunks(PARALLEL_SCRIPTS) {
        thread::scope(|scope| {
            let runs = some.iter().map(|one| scope.spawn(|| run_on_both(one, &reference, ctl, &setup)));
            let runs: Vec<_> = runs.collect();
            for (count, differences) in runs.into_iter().map(|run| run.join().expect("no script panics")) {
                commands += count;
                reports.extend(differences);
            }
        });
    }
    let Setup { members, tls } = setup;
    let tls = if tls.is_some() { " with TLS" } else { "" };
    let setup = format!("etcdctl {}, {members} member(s){tls}, {commands} commands", ctl.release());
    assert!(commands > 0, "{setup}: no command was compared");
    assert!(reports.is_empty(), "{setup}: {} differ\n{}", reports.len(), reports.join("\n"));
}

/// Runs one script against both servers. Returns the number of commands, and a report for each command whose output
/// differs.
fn run_on_both(
    (name, steps): &(String, Vec<Step>),
    reference: &ReferenceEtcd,
    ctl: Ctl,
    setup: &Setup,
) -> (usize, Vec<String>) {
    // Each script starts with an empty store, so it can refer to fixed revisions.
    let addresses = setup.addresses();
    let run = |kind, ctl| script::run(steps, reference, ctl, &setup.start(kind, reference, &addresses));
    let theirs = if ctl == Ctl::Ours { Ctl::V36 } else { ctl };
    let etcd = run(Kind::Etcd36, theirs);
    let differences = script::differences(&etcd, &run(Kind::Detcd, theirs));
    let mut reports: Vec<_> = differences.iter().map(|report| format!("{name}, {report}")).collect();
    let plain = |outcomes: &[Outcome]| -> Vec<_> {
        outcomes.iter().map(|outcome| Outcome { output: without_remarks(&outcome.output), ..outcome.clone() }).collect()
    };
    // Our client runs against etcd only if the setup has one member. That is enough to show that it understands etcd,
    // and three etcd members are slow to start.
    let kinds = if setup.members == 1 { &[Kind::Etcd36, Kind::Detcd][..] } else { &[Kind::Detcd] };
    for kind in kinds.iter().filter(|_| ctl == Ctl::Ours) {
        let differences = script::differences(&plain(&etcd), &plain(&run(*kind, ctl)));
        reports.extend(differences.iter().map(|report| format!("{name}, our client with {kind:?}, {report}")));
    }
    (etcd.len(), reports)
}

fn scripts(only: &[&str]) -> Vec<(String, Vec<Step>)> {
    let wanted = env::var("SCRIPT").ok();
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("etcd/etcdctl/scripts");
    let read = |path: &Path| {
        let name = path.file_stem().expect("a file has a name").to_string_lossy().into_owned();
        let text = fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        let steps = script::parse(&text).unwrap_or_else(|why| panic!("{}, {why}", path.display()));
        (name, steps)
    };
    let all = files::with_extension(&dir, "txt").into_iter().map(|path| read(&path));
    let selected = |name: &str| only.is_empty() || only.contains(&name);
    all.filter(|(name, _)| wanted.as_ref().map_or(selected(name), |wanted| wanted == name)).collect()
}
