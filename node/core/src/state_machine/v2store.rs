//! etcd's v2 store, its old store, which every snapshot file contains: a JSON tree with the membership and the cluster
//! version. etcd maintains it in `server/etcdserver/api/membership/storev2.go`.
//!
//! ```text
//! /0/members/ID/raftAttributes   {"peerURLs":[...],"isLearner":true}
//! /0/members/ID/attributes       {"name":"...","clientURLs":[...]}; missing until the member publishes them
//! /0/removed_members/ID
//! /0/version                     3.6.0
//! /1                             where etcd 2 had its keys; empty
//! ```
//!
//! etcd 3.5 reads its membership from here, and etcd 3.6 checks conf changes against it. So the tree is written
//! completely and as of the snapshot's index. In a tree that is read, missing nodes count as empty. etcd also keeps
//! statistics and events beside the tree. They have no effect and are left out.
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::membership::{ConfChangeError, Member, Membership};
use crate::types::MemberId;

/// The zero time of Go, in etcd's JSON. It means that a node never expires.
const NO_EXPIRY: &str = "0001-01-01T00:00:00Z";
/// The version of the tree's format.
const TREE_VERSION: u32 = 2;

#[derive(Debug, thiserror::Error)]
pub enum V2StoreError {
    #[error("the v2 store is not valid JSON: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("{path} in the v2 store: {reason}")]
    Node { path: String, reason: String },
    #[error("the v2 store has an invalid membership: {0}")]
    Membership(#[from] ConfChangeError),
}

#[derive(Debug, Serialize, Deserialize)]
struct Store {
    #[serde(rename = "Root")]
    root: Node,
    #[serde(rename = "CurrentIndex", default)]
    index: u64,
    #[serde(rename = "CurrentVersion", default)]
    version: u32,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    #[serde(default)]
    path: String,
    #[serde(default)]
    created_index: u64,
    #[serde(default)]
    modified_index: u64,
    /// The time at which the node expires. The default, "never", is left out of the JSON to save space, because the
    /// tree has a node for every member ever removed.
    #[serde(default = "no_expiry", skip_serializing_if = "is_no_expiry")]
    expire_time: String,
    #[serde(default)]
    value: String,
    /// The node's children: `None` for a file, `Some` for a directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    children: Option<BTreeMap<String, Node>>,
}

fn no_expiry() -> String {
    NO_EXPIRY.to_owned()
}

fn is_no_expiry(time: &str) -> bool {
    time == NO_EXPIRY
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RaftAttributes {
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Attributes {
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", skip_serializing_if = "Option::is_none")]
    client_urls: Option<Vec<String>>,
}

/// Encodes the tree for this membership and this cluster version.
pub fn write(membership: &Membership, cluster_version: Option<&str>) -> Vec<u8> {
    let mut tree = TreeBuilder { index: 0 };
    let members = membership.members().map(|member| (member.id.to_string(), tree.member(member)));
    let members = members.collect();
    let removed = membership.removed().map(|id| {
        let path = format!("/0/removed_members/{id}");
        (id.to_string(), tree.file(path, String::new()))
    });
    let removed: BTreeMap<_, _> = removed.collect();
    let mut cluster = BTreeMap::from([("members".to_owned(), tree.directory("/0/members", members))]);
    if !removed.is_empty() {
        cluster.insert("removed_members".to_owned(), tree.directory("/0/removed_members", removed));
    }
    if let Some(version) = cluster_version {
        cluster.insert("version".to_owned(), tree.file("/0/version".to_owned(), version.to_owned()));
    }
    let top = BTreeMap::from([
        ("0".to_owned(), tree.directory("/0", cluster)),
        ("1".to_owned(), tree.directory("/1", BTreeMap::new())),
    ]);
    let store = Store { root: tree.directory("/", top), index: tree.index, version: TREE_VERSION };
    serde_json::to_vec(&store).expect("a tree of strings is valid JSON")
}

/// Creates the nodes of the v2 tree as etcd would: each file node gets an index of its own, as if it had been written
/// once.
struct TreeBuilder {
    index: u64,
}

impl TreeBuilder {
    fn member(&mut self, member: &Member) -> Node {
        let path = format!("/0/members/{}", member.id);
        let raft = RaftAttributes { peer_urls: Some(member.peer_urls.clone()), is_learner: member.is_learner };
        let client_urls = Some(member.client_urls.clone()).filter(|urls| !urls.is_empty());
        let attributes = Attributes { name: member.name.clone(), client_urls };
        let mut children =
            BTreeMap::from([("raftAttributes".to_owned(), self.json(format!("{path}/raftAttributes"), &raft))]);
        if !attributes.name.is_empty() || attributes.client_urls.is_some() {
            children.insert("attributes".to_owned(), self.json(format!("{path}/attributes"), &attributes));
        }
        self.directory(&path, children)
    }

    fn json(&mut self, path: String, value: &impl Serialize) -> Node {
        self.file(path, serde_json::to_string(value).expect("strings are valid JSON"))
    }

    fn file(&mut self, path: String, value: String) -> Node {
        self.index += 1;
        let (created_index, modified_index) = (self.index, self.index);
        Node { path, created_index, modified_index, expire_time: no_expiry(), value, children: None }
    }

    fn directory(&self, path: &str, children: BTreeMap<String, Node>) -> Node {
        // etcd creates a directory together with its first child. The root and its children exist from the start, with
        // index 0.
        let first = children.values().map(|child| child.created_index).min();
        let index = first.filter(|_| path.matches('/').count() > 1).unwrap_or(0);
        Node {
            path: path.to_owned(),
            created_index: index,
            modified_index: index,
            expire_time: no_expiry(),
            value: String::new(),
            children: Some(children),
        }
    }
}

/// The data that is extracted from the v2 store of a snapshot file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Content {
    pub membership: Membership,
    pub cluster_version: Option<Arc<str>>,
    /// One of the keys that clients wrote with etcd's old v2 API, or `None` if there are none.
    pub client_key: Option<String>,
}

/// Decodes a snapshot's tree.
pub fn read(data: &[u8]) -> Result<Content, V2StoreError> {
    let store: Store = serde_json::from_slice(data)?;
    let cluster = store.root.child("0");
    let mut members = Vec::new();
    for (name, node) in children(cluster.and_then(|node| node.child("members"))) {
        members.push(member(name, node)?);
    }
    let mut removed = BTreeSet::new();
    for (name, _) in children(cluster.and_then(|node| node.child("removed_members"))) {
        removed.insert(member_id("/0/removed_members", name)?);
    }
    // etcd 3.5 may list a member both as present and as removed. Treat it as present here; the snapshot's configuration
    // decides later.
    members.iter().for_each(|member| _ = removed.remove(&member.id));
    Ok(Content {
        membership: Membership::restore(members, removed)?,
        cluster_version: cluster.and_then(|node| node.child("version")).map(|node| node.value.as_str().into()),
        client_key: children(store.root.child("1")).next().map(|(name, _)| name.to_owned()),
    })
}

impl Node {
    fn child(&self, name: &str) -> Option<&Node> {
        self.children.as_ref()?.get(name)
    }
}

fn children(node: Option<&Node>) -> impl Iterator<Item = (&str, &Node)> {
    let children = node.and_then(|node| node.children.as_ref()).into_iter().flatten();
    children.map(|(name, node)| (name.as_str(), node))
}

fn member_id(parent: &str, name: &str) -> Result<MemberId, V2StoreError> {
    let plain = name.bytes().all(|digit| digit.is_ascii_hexdigit());
    let id = plain.then(|| u64::from_str_radix(name, 16).ok()).flatten();
    let reason =
        || V2StoreError::Node { path: format!("{parent}/{name}"), reason: "the name is not a member id".into() };
    id.map(MemberId).ok_or_else(reason)
}

fn member(name: &str, node: &Node) -> Result<Member, V2StoreError> {
    let id = member_id("/0/members", name)?;
    let raft = node.child("raftAttributes");
    let raft: RaftAttributes = attributes(id, "raftAttributes", raft.map_or("", |raft| &raft.value))?;
    // A member is listed before it publishes its attributes.
    let published = node.child("attributes");
    let published: Attributes = match published {
        Some(node) => attributes(id, "attributes", &node.value)?,
        None => Attributes::default(),
    };
    Ok(Member {
        id,
        peer_urls: raft.peer_urls.unwrap_or_default(),
        is_learner: raft.is_learner,
        name: published.name,
        client_urls: published.client_urls.unwrap_or_default(),
    })
}

fn attributes<'a, T: Deserialize<'a>>(id: MemberId, name: &str, value: &'a str) -> Result<T, V2StoreError> {
    serde_json::from_str(value)
        .map_err(|error| V2StoreError::Node { path: format!("/0/members/{id}/{name}"), reason: error.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn membership() -> Membership {
        let mut members = ["a", "b", "c"].map(|name| Member::initial(name, vec![format!("http://{name}:1")], "t"));
        members[0].client_urls = vec!["http://a:2".into(), "http://a:3".into()];
        members[1].is_learner = true;
        members[2].name = String::new();
        Membership::restore(members.to_vec(), [MemberId(7), MemberId(u64::MAX)].into()).unwrap()
    }

    #[test]
    fn a_written_tree_is_read_back() {
        for (membership, version) in [(membership(), Some("3.6.0")), (Membership::default(), None)] {
            let expected = Content { cluster_version: version.map(Arc::from), membership, client_key: None };
            assert_eq!(read(&write(&expected.membership, version)).unwrap(), expected);
        }
    }

    /// The size per removed member matters, because every snapshot lists all members that were ever removed.
    #[test]
    fn a_removed_member_takes_at_most_130_bytes() {
        let bytes = |removed: u64| {
            let removed = (0..removed).map(|number| MemberId(u64::MAX - number)).collect();
            write(&Membership::restore(Vec::new(), removed).unwrap(), None).len()
        };
        let each = (bytes(2_000) - bytes(1_000)) / 1_000;
        assert!(each <= 130, "{each} bytes");
    }

    #[test]
    fn missing_nodes_count_as_empty_and_errors_name_the_node() {
        #[track_caller]
        fn check(data: &str, expected: Result<usize, &str>) {
            match (read(data.as_bytes()), expected) {
                (Ok(content), Ok(members)) => assert_eq!(content.membership.members().len(), members),
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
                (read, _) => panic!("{read:?}"),
            }
        }
        let members = |members: &str| {
            format!(r#"{{"Root":{{"Children":{{"0":{{"Children":{{"members":{{"Children":{members}}}}}}}}}}}}}"#)
        };
        check(r#"{"Root":{}}"#, Ok(0));
        check(r#"{"Root":{"Children":null}}"#, Ok(0));
        check(&members("{}"), Ok(0));
        check(&members(r#"{"a1":{"Children":{"raftAttributes":{"Value":"{\"peerURLs\":null}"}}}}"#), Ok(1));
        check(&members(r#"{"a1":{"Children":{"attributes":{"Value":"{}"}}}}"#), Err("/0/members/a1/raftAttributes"));
        check(&members(r#"{"+a":{"Children":{}}}"#), Err("/0/members/+a"));
        check("", Err("not valid JSON"));
        check("{}", Err("not valid JSON"));
    }
}
