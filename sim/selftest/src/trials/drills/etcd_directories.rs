//! Data directories that real clusters of etcd 3.4 to 3.7 left behind. `cargo xtask pack` makes the archive.
use std::{
    collections::BTreeMap,
    io::Read,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::LazyLock,
};

use detcd_world::addresses::node_ip;
use flate2::read::GzDecoder;
use serde::Deserialize;

/// The clusters, each with a name such as `3.5.1-promoted`.
pub static CLUSTERS: LazyLock<Vec<(String, EtcdCluster)>> = LazyLock::new(unpack);

/// A real etcd cluster: the data that it last served, and its members' files.
#[derive(Deserialize)]
pub struct EtcdCluster {
    pub members: Vec<EtcdMember>,
    pub keys: BTreeMap<String, String>,
    /// Whether the directories of some of the cluster's members are missing.
    pub is_part: bool,
    /// The contents of each file, keyed by its path. Each path begins with a member's name.
    #[serde(skip)]
    files: BTreeMap<PathBuf, Vec<u8>>,
}

#[derive(Deserialize)]
pub struct EtcdMember {
    pub id: u64,
    pub name: String,
    pub peer_url: String,
    pub is_learner: bool,
}

impl EtcdCluster {
    pub fn voters(&self) -> Vec<u64> {
        self.sorted_ids(|member| !member.is_learner)
    }

    pub fn learners(&self) -> Vec<u64> {
        self.sorted_ids(|member| member.is_learner)
    }

    fn sorted_ids(&self, is_wanted: fn(&&EtcdMember) -> bool) -> Vec<u64> {
        let mut ids: Vec<_> = self.members.iter().filter(is_wanted).map(|member| member.id).collect();
        ids.sort();
        ids
    }

    /// Whether every log begins with the first entry, so that no member needs a snapshot to catch up.
    pub fn has_whole_logs(&self) -> bool {
        self.files.keys().all(|path| path.extension().is_none_or(|extension| extension != "snap"))
    }

    /// Yields `(path, contents)` for each file of this member. Paths are relative to its data directory.
    pub fn files_of<'a>(&'a self, member: &'a EtcdMember) -> impl Iterator<Item = (&'a Path, &'a [u8])> {
        self.files.iter().filter_map(|(path, bytes)| Some((path.strip_prefix(&member.name).ok()?, &bytes[..])))
    }
}

impl EtcdMember {
    /// The IP address in the member's peer URL. Localhost stands for the member's own machine, so it becomes the
    /// address of node 1.
    pub fn ip(&self) -> IpAddr {
        let address: SocketAddr = self.peer_url.trim_start_matches("http://").parse().expect("an address");
        if address.ip() == Ipv4Addr::LOCALHOST { node_ip(1) } else { address.ip() }
    }
}

fn unpack() -> Vec<(String, EtcdCluster)> {
    const ARCHIVE: &[u8] = include_bytes!("../../../../data/etcd-directories.tar.gz");
    let mut clusters: Vec<(String, EtcdCluster)> = Vec::new();
    let mut archive = tar::Archive::new(GzDecoder::new(ARCHIVE));
    for entry in archive.entries().expect("the archive is valid") {
        let mut entry = entry.expect("the archive is valid");
        let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let (name, file) = path.split_once('/').expect("each file is in the folder of a cluster");
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).expect("the archive is valid");
        if file == "expected.json" {
            clusters.push((name.to_owned(), serde_json::from_slice(&bytes).expect("the archive is valid")));
        } else {
            let (_, cluster) = clusters.last_mut().expect("expected.json is the first file of a cluster");
            cluster.files.insert(file.into(), bytes);
        }
    }
    clusters
}
