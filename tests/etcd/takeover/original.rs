//! A cluster that runs a real etcd, together with the data that its clients expect it to have.
use super::expected::{Expected, keys};
use detcd_tests::support::{
    Addresses, Cluster,
    clients::{
        calls::runtime,
        conf_changes::{add, joining_variables, list, promote, remove, until_done, update},
    },
    cluster::Member,
    files,
    net::http::Site,
};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
    slice,
};
use tonic::Status;

pub struct Original {
    /// The cluster, without the members that were removed.
    pub cluster: Cluster,
    expected: Expected,
    /// The addresses of all members that the cluster may ever have, named m0, m1 and so on.
    addresses: Addresses,
    settings: Settings,
    etcd: PathBuf,
    /// The names of the voters that run.
    running: Vec<String>,
}

/// The settings with which the etcd members run and are stopped.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// The number of entries between two snapshots. etcd's default is so large that the log is never truncated.
    pub snapshot_count: Option<u32>,
    /// The signal that stops the members: SIGTERM or SIGKILL.
    pub signal: i32,
    /// Whether the members' `.snap` files are removed at the end. Nothing is lost, because the log is still complete.
    pub remove_snap_files: bool,
}

impl Original {
    /// Starts a cluster of the first `members` addresses.
    pub fn start(etcd: &Path, addresses: Addresses, members: usize, settings: Settings) -> Original {
        let initial = Addresses { members: addresses.members[..members].to_vec() };
        let mut cluster = Cluster::prepare(etcd, &initial);
        cluster.members.iter_mut().for_each(|member| settings.apply(member));
        cluster.start_all();
        let running = initial.members.into_iter().map(|address| address.name).collect();
        let expected = Expected { members: Vec::new(), keys: BTreeMap::new() };
        Original { cluster, expected, addresses, settings, etcd: etcd.to_owned(), running }
    }

    fn sites(&mut self) -> Vec<Site> {
        self.running.iter().map(|name| self.cluster.named(name).site()).collect()
    }

    fn id_of(&mut self, name: &str) -> u64 {
        let url = self.cluster.named(name).address.peer_url();
        let members = runtime().block_on(until_done(&self.sites(), list)).expect("a list of members");
        members.iter().find(|member| member.peer_ur_ls.contains(&url)).expect("it is a member").id
    }

    pub fn put(&mut self, count: usize) {
        let sites = self.sites();
        for _ in 0..count {
            self.expected.put(&sites);
        }
    }

    /// Adds a learner, and waits until it has all keys.
    pub fn join_as_learner(&mut self, name: &str) {
        self.join(name, true);
        let (site, expected) = (self.cluster.named(name).site(), &self.expected.keys);
        let has_all = async |site: &Site| match keys(site, true).await? {
            read if read == *expected => Ok(()),
            read => Err(Status::unavailable(format!("it has {read:?} instead of {expected:?}"))),
        };
        runtime().block_on(until_done(slice::from_ref(&site), has_all)).expect("the learner catches up");
    }

    pub fn join_as_voter(&mut self, name: &str) {
        self.join(name, false);
        self.cluster.named(name).wait_ready();
        self.running.push(name.to_owned());
    }

    fn join(&mut self, name: &str, is_learner: bool) {
        let address = self.addresses.named(name).clone();
        let members = runtime().block_on(add(&self.sites(), &address.peer_url(), is_learner));
        let members = members.unwrap_or_else(|status| panic!("{name} cannot be added: {status}"));
        let settings = self.settings;
        let member = self.cluster.add(&address, &joining_variables(&address, &members));
        settings.apply(member);
        member.launch();
    }

    pub fn promote(&mut self, name: &str) {
        let id = self.id_of(name);
        runtime()
            .block_on(promote(&self.sites(), id))
            .unwrap_or_else(|status| panic!("{name} stays a learner: {status}"));
        self.cluster.named(name).wait_ready();
        self.running.push(name.to_owned());
    }

    /// Removes a member and its directory.
    pub fn remove(&mut self, name: &str) {
        let id = self.id_of(name);
        self.running.retain(|running| running != name);
        runtime()
            .block_on(remove(&self.sites(), id))
            .unwrap_or_else(|status| panic!("{name} stays a member: {status}"));
        self.cluster.members.retain(|member| member.address.name != name);
    }

    pub fn stop(&mut self, name: &str) {
        self.running.retain(|running| running != name);
        self.cluster.named(name).stop_with(self.settings.signal);
    }

    /// Moves the member `name` to a new peer URL, and restarts it. It gets the URL that was reserved for the member
    /// `other`.
    pub fn relocate(&mut self, name: &str, other: &str) {
        let (id, peer) = (self.id_of(name), self.addresses.named(other).peer);
        let member = self.cluster.named(name);
        member.address.peer = peer;
        let url = member.address.peer_url();
        let updated = runtime().block_on(update(&self.sites(), id, &url));
        updated.unwrap_or_else(|status| panic!("{name} cannot be moved: {status}"));
        // Make a linearizable read at each member, which ensures that the member knows the new URL.
        for site in self.sites() {
            runtime().block_on(until_done(&[site], async |site| keys(site, false).await)).expect("it serves");
        }
        let signal = self.settings.signal;
        let member = self.cluster.named(name);
        member.stop_with(signal);
        member.set("listen-peer-urls", &url);
        member.set("initial-advertise-peer-urls", &url);
        member.restart();
    }

    /// Stops all members, and restarts one of them alone with `--force-new-cluster`. The last writes may be lost,
    /// because etcd drops the entries that this member does not know to be committed.
    pub fn force_new_cluster(&mut self, name: &str) {
        let signal = self.settings.signal;
        self.cluster.members.iter_mut().for_each(|member| _ = member.stop_with(signal));
        self.cluster.members.retain(|member| member.address.name == name);
        self.running = vec![name.to_owned()];
        let member = self.cluster.named(name);
        member.set("force-new-cluster", "true");
        member.restart();
        member.stop_with(signal);
        member.set("force-new-cluster", "false");
        member.restart();
        let kept = runtime().block_on(until_done(&[member.site()], async |site| keys(site, false).await));
        self.expected.keys = kept.expect("the member serves alone");
    }

    /// Saves a backup, and restores it as a new cluster with only this member. An `etcdctl` that can restore must be in
    /// the same directory as `etcd`.
    pub fn restore(&mut self, name: &str) {
        let etcdctl = |args: &[&str]| {
            let output = Command::new(self.etcd.with_file_name("etcdctl")).args(args).output().expect("etcdctl starts");
            assert!(output.status.success(), "etcdctl {args:?}: {}", String::from_utf8_lossy(&output.stderr));
        };
        let member = self.cluster.named(name);
        let backup = member.data_dir.with_extension("backup").display().to_string();
        // Make a linearizable read, which ensures that this member has all writes before the backup.
        runtime().block_on(until_done(&[member.site()], async |site| keys(site, false).await)).expect("it serves");
        etcdctl(&["snapshot", "save", &backup, &format!("--endpoints={}", member.address.client)]);
        self.cluster.members.iter_mut().for_each(|member| _ = member.stop_with(self.settings.signal));
        self.cluster.members.retain(|member| member.address.name == name);
        self.running = vec![name.to_owned()];
        let member = self.cluster.named(name);
        fs::remove_dir_all(&member.data_dir).expect("the directory can be removed");
        let url = member.address.peer_url();
        etcdctl(&[
            "snapshot",
            "restore",
            &backup,
            "--initial-cluster-token=restored",
            &format!("--name={name}"),
            &format!("--data-dir={}", member.data_dir.display()),
            &format!("--initial-cluster={name}={url}"),
            &format!("--initial-advertise-peer-urls={url}"),
        ]);
        member.restart();
    }

    /// Stops all members. Returns the stopped cluster and the data that etcd served last.
    pub fn finish(mut self) -> (Cluster, Expected) {
        let mut members = runtime().block_on(until_done(&self.sites(), list)).expect("a list of members");
        members.sort_by_key(|member| member.id);
        self.expected.members = members;
        let signal = self.settings.signal;
        self.cluster.members.iter_mut().filter(|member| member.runs()).for_each(|member| _ = member.stop_with(signal));
        if self.settings.remove_snap_files {
            let directories = self.cluster.members.iter().map(|member| member.data_dir.join("member/snap"));
            let snapshots = directories.flat_map(|directory| files::with_extension(&directory, "snap"));
            snapshots.for_each(|snapshot| fs::remove_file(snapshot).expect("the file can be removed"));
        }
        (self.cluster, self.expected)
    }
}

impl Settings {
    fn apply(self, member: &mut Member) {
        // Without this setting, a conf change has to wait until all members have been connected for 5 s.
        member.set("strict-reconfig-check", "false");
        if let Some(count) = self.snapshot_count {
            member.set("snapshot-count", &count.to_string());
        }
    }
}
