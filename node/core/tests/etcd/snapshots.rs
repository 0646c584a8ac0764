//! Tests with the `.snap` files that real etcd servers wrote next to their backends.
use detcd_core::{
    format::{
        snap::{self, Snapshot},
        wal::Record,
    },
    state_machine::v2store,
    types::Index,
};

use super::{
    files::{self, for_each_version},
    logs::Log,
};

#[test]
fn our_encoding_equals_that_of_etcd() {
    for_each_version(|files| {
        let snapshot = Snapshot::decode(&files.snap).unwrap();
        assert_eq!((snapshot.term, snapshot.index), files.snap_name);
        assert_eq!(snap::parse_name(&snap::name(snapshot.term, snapshot.index)), Some(files.snap_name));
        assert_eq!(snapshot.encode(), files.snap);
    });
}

#[test]
fn the_log_has_a_record_of_the_snapshot() {
    for_each_version(|files| {
        let snapshot = Snapshot::decode(&files.snap).unwrap();
        let log = Log::of(files);
        let records = log.records.iter().filter_map(|record| match record {
            Record::Snapshot(record) if record.index != Index(0) => Some(record),
            _ => None,
        });
        let record = records.last().expect("etcd took a snapshot while it wrote the log");
        assert_eq!((record.index, record.term), (snapshot.index, snapshot.term));
        assert_eq!(record.conf_state.as_ref(), Some(&snapshot.conf_state));
    });
}

/// The snapshot was taken before one member was removed and another one was added.
#[test]
fn the_v2_store_has_the_members_as_of_the_snapshot() {
    for_each_version(|files| {
        let snapshot = Snapshot::decode(&files.snap).unwrap();
        let content = v2store::read(&snapshot.data).unwrap();
        let v2store::Content { membership, cluster_version: version, .. } = &content;
        assert_eq!(version.as_deref(), Some(files.cluster_version().as_str()));
        assert_eq!(membership.conf_state(), snapshot.conf_state);
        let names: Vec<_> = membership.members().map(|member| member.name.as_str()).collect();
        assert_eq!(names, ["n2", "n1", "n3"], "members are in ascending order of their ids");
        assert!(membership.members().all(|member| member.client_urls.len() == 1 && !member.is_learner));
        assert!(membership.members().any(|member| files::hex(member.id) == files.asked_to_remove));
        assert_eq!(membership.removed().count(), 0);
        let ours = v2store::write(membership, version.as_deref());
        assert_eq!(v2store::read(&ours).unwrap(), content);
    });
}

/// The v2 store that detcd writes has the same nodes as the one that etcd wrote. It omits only the counters of reads
/// and writes, and fields with default values.
#[test]
fn our_v2_store_has_the_nodes_of_that_of_etcd() {
    fn nodes(node: &serde_json::Value, found: &mut Vec<(String, String, bool)>) {
        let text = |name: &str| node[name].as_str().expect("every node has a path and a value").to_owned();
        assert!(node.get("ExpireTime").is_none_or(|time| time == "0001-01-01T00:00:00Z"));
        assert!(node["CreatedIndex"].is_u64() && node["ModifiedIndex"].is_u64());
        let children = node["Children"].as_object();
        found.push((text("Path"), text("Value"), children.is_some()));
        children.into_iter().flatten().for_each(|(_, child)| nodes(child, found));
    }
    for_each_version(|files| {
        let snapshot = Snapshot::decode(&files.snap).unwrap();
        let v2store::Content { membership, cluster_version: version, .. } = v2store::read(&snapshot.data).unwrap();
        let ours = v2store::write(&membership, version.as_deref());
        let [ours, theirs] = [&ours[..], &snapshot.data[..]].map(|data| {
            let tree: serde_json::Value = serde_json::from_slice(data).unwrap();
            let mut found = Vec::new();
            nodes(&tree["Root"], &mut found);
            (found, tree["CurrentIndex"].as_u64(), tree["CurrentVersion"].as_u64())
        });
        assert_eq!(ours, theirs);
    });
}
