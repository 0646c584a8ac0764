//! The membership histories of the etcd clusters that detcd takes over. Each history leaves different membership
//! records in the data directories.
use super::original::Original;

#[derive(Debug)]
pub struct History {
    pub name: &'static str,
    /// The number of members that the cluster began with.
    pub initial: usize,
    pub run: fn(&mut Original),
}

pub static HISTORIES: [History; 4] = [
    History { name: "promoted", initial: 1, run: promoted },
    History { name: "only-promoted-left", initial: 1, run: only_promoted_left },
    History { name: "forced", initial: 3, run: forced },
    History { name: "replaced-and-moved", initial: 3, run: replaced_and_moved },
];

/// In this history, each member's log reaches back to the start of the cluster.
pub static LEFT_BEHIND: History = History { name: "left-behind", initial: 3, run: left_behind };

/// This history is only for etcd 3.4, whose `etcdctl` leaves the members of the old cluster in the restored backend.
pub static RESTORED: History = History { name: "restored", initial: 3, run: restored };

fn restored(etcd: &mut Original) {
    etcd.put(6);
    etcd.restore("m1");
    etcd.put(12);
}

/// Builds a history in which one member lacks the last writes.
fn left_behind(etcd: &mut Original) {
    etcd.put(30);
    etcd.stop("m0");
    etcd.put(5);
}

/// Builds a history in which two members joined as learners and were promoted, and one is still a learner. The first
/// member lacks the last writes.
fn promoted(etcd: &mut Original) {
    etcd.put(3);
    for name in ["m1", "m2"] {
        etcd.join_as_learner(name);
        etcd.promote(name);
    }
    etcd.join_as_learner("m3");
    etcd.put(3);
    etcd.stop("m0");
    etcd.put(5);
}

/// Builds a history in which the only remaining member is one that joined as a learner.
fn only_promoted_left(etcd: &mut Original) {
    etcd.put(3);
    etcd.join_as_learner("m1");
    etcd.promote("m1");
    etcd.put(3);
    etcd.remove("m0");
    etcd.put(5);
}

/// Builds a history in which two of three members were lost. The third continued alone, and another one joined it.
fn forced(etcd: &mut Original) {
    etcd.put(6);
    etcd.force_new_cluster("m1");
    etcd.put(3);
    etcd.join_as_learner("m3");
    etcd.promote("m3");
    etcd.put(5);
}

/// Builds a history in which one member was replaced. Then, while a second member was down, the third one got a new
/// address.
fn replaced_and_moved(etcd: &mut Original) {
    etcd.put(3);
    etcd.remove("m2");
    etcd.join_as_voter("m3");
    etcd.put(3);
    etcd.stop("m0");
    etcd.relocate("m1", "m4");
    etcd.put(5);
}
