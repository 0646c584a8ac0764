//! Makes a data directory as etcd could have left it, with changes that a rehearsal asks for. All checksums are right.
//!
//! Without changes it has a snapshot of entry 5 of term 2, an empty log after it, and the key `a` with the value `1` at
//! revision 2. Member `m1` has the id 1, and so on. The cluster has the id 12.
use std::{collections::BTreeMap, path::Path};

use detcd_core::{
    format::{
        bbolt::{self, Rows, Source},
        snap, wal,
    },
    proto::walpb,
    state_machine::backend::BUCKETS,
    types::{Index, Term},
};
use detcd_history::NodeNumber;
use detcd_node::storage::directory_id::Beginning;
use detcd_world::{addresses::peer_url, disk::SimDisk, forged_log::frames};
use serde::Deserialize;
use serde_json::json;
use toml::{Value, toml};

use super::data::bytes;
use crate::trials::stage::{
    damage::{self, DB, LOG, SNAPSHOTS},
    files::identify,
};

const INDEX: i64 = 5;
const TERM: i64 = 2;
const CLUSTER: i64 = 12;

/// The types of Raft log entries.
const NORMAL: i64 = 0;
const CONF_CHANGE: i64 = 1;

/// The types of WAL records, as in etcd's `server/storage/wal/wal.go`.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;

/// The changes that a script makes to the default directory. `data.rs` says how values are converted to bytes.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Changes {
    /// The `(bucket, key, value)` rows to put into `db`.
    rows: Vec<(String, Value, Value)>,
    /// The `(bucket, key)` of each row to leave out of `db`.
    without: Vec<(String, Value)>,
    /// The number of additional keys in `db`. Each has a revision of its own, and a value of 500 bytes.
    more_keys: i64,
    /// The payloads of normal entries to append to the log. The entries for `conf_changes` follow them, and all are
    /// committed.
    commands: Vec<Value>,
    conf_changes: Vec<Value>,
    /// Extra records to append to the end of the WAL.
    records: Vec<Record>,
    /// The `(path, value)` nodes of the v2 store in the `.snap` file.
    v2: Vec<(String, String)>,
    /// The bytes that replace the `raftpb.Snapshot` in the `.snap` file.
    snap: Option<Value>,
    /// Whether the directory should look as if detcd had created it when it bootstrapped a new cluster.
    bootstrapped: bool,
    /// Whether the member stays down until a step of the script starts it.
    pub starts_later: bool,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Record {
    Metadata(Value),
    Entry(Value),
    State(Value),
    Snapshot(Value),
}

/// The rows of a `db`, by bucket and key.
struct Backend(BTreeMap<(String, Vec<u8>), Vec<u8>>);

struct Row<'a> {
    key: &'a [u8],
    value: &'a [u8],
}

/// Writes the directory of member `own`. All `members` are voters.
pub async fn write(disk: &SimDisk, own: i64, members: &[i64], changes: &Changes) {
    let segment = Path::new(LOG).join(wal::segment_name(0, Index(0)));
    damage::write(disk, &segment, log(own, members, changes)).await;
    let snap = Path::new(SNAPSHOTS).join(snap::name(Term(TERM as u64), Index(INDEX as u64)));
    damage::write(disk, &snap, snap_file(members, changes)).await;
    let db = bbolt::Writer::new(backend(members, changes)).next_chunk(usize::MAX).expect("one chunk");
    damage::write(disk, Path::new(DB), db).await;
    if changes.bootstrapped {
        identify(disk, own as u64, Beginning::WithCluster(1)).await;
    }
}

/// Marks the directory as confirmed, which records that all members once had the same data as this member.
pub async fn confirm(disk: &SimDisk, own: i64) {
    identify(disk, own as u64, Beginning::Joined).await.confirm(Index(0)).await.expect("the disk has no fault");
}

fn log(own: i64, members: &[i64], changes: &Changes) -> Vec<u8> {
    let voters = members.to_vec();
    let mut records = vec![
        Record::Metadata(toml! { member_1 = own cluster_2 = CLUSTER }.into()),
        Record::Snapshot(toml! { index_1 = 0 term_2 = 0 }.into()),
        Record::Snapshot(toml! { index_1 = INDEX term_2 = TERM conf_state_3 = { voters_1 = voters } }.into()),
    ];
    let commands = changes.commands.iter().map(|data| (NORMAL, data.clone()));
    let conf_changes = changes.conf_changes.iter().map(|data| (CONF_CHANGE, data.clone()));
    let mut index = INDEX;
    for (kind, data) in commands.chain(conf_changes) {
        index += 1;
        records.push(Record::Entry(toml! { type_1 = kind term_2 = TERM index_3 = index data_4 = data }.into()));
    }
    records.push(Record::State(toml! { term_1 = TERM commit_3 = index }.into()));
    let typed = records.iter().chain(&changes.records).map(|record| match record {
        Record::Metadata(data) => (METADATA, bytes(data)),
        Record::Entry(data) => (ENTRY, bytes(data)),
        Record::State(data) => (STATE, bytes(data)),
        Record::Snapshot(data) => (SNAPSHOT, bytes(data)),
    });
    let checksum = (CRC, Vec::new());
    let record =
        |(kind, data): (i64, Vec<u8>)| walpb::Record { r#type: Some(kind), crc: None, data: Some(data.into()) };
    frames([checksum].into_iter().chain(typed).map(record).collect())
}

fn snap_file(members: &[i64], changes: &Changes) -> Vec<u8> {
    let mut nodes = Vec::new();
    for id in members {
        nodes.push((format!("/0/members/{id}/raftAttributes"), json!({ "peerURLs": [url(*id)] }).to_string()));
        nodes.push((format!("/0/members/{id}/attributes"), json!({ "name": format!("m{id}") }).to_string()));
    }
    let mut store = json!({});
    for (path, value) in nodes.iter().chain(&changes.v2) {
        let node = path.split('/').skip(1).fold(&mut store["Root"], |node, name| &mut node["Children"][name]);
        node["Value"] = json!(value);
    }
    let store = store.to_string();
    let voters = members.to_vec();
    let right =
        toml! { data_1 = store metadata_2 = { conf_state_1 = { voters_1 = voters }, index_2 = INDEX, term_3 = TERM } };
    let data = changes.snap.clone().unwrap_or(right.into());
    let crc = i64::from(crc32c::crc32c(&bytes(&data)));
    bytes(&toml! { crc_1 = crc data_2 = data }.into())
}

fn backend(members: &[i64], changes: &Changes) -> Backend {
    let mut rows = BTreeMap::new();
    let mut put = |bucket: &str, key: Value, value: Value| rows.insert((bucket.to_owned(), bytes(&key)), bytes(&value));
    put("meta", "consistent_index".into(), INDEX.into());
    put("meta", "term".into(), TERM.into());
    put("cluster", "clusterVersion".into(), "3.6.0".into());
    for id in members {
        let member = json!({ "id": id, "peerURLs": [url(*id)], "name": format!("m{id}") });
        put("members", id.to_string().into(), member.to_string().into());
    }
    // The XOR shuffles the keys, so that key order differs from revision order.
    let more =
        (0..changes.more_keys).map(|number| (format!("/many/with/a/long/prefix/{}", number ^ 0x55), "v".repeat(500)));
    for (revision, (key, value)) in (2..).zip([("a".to_owned(), "1".to_owned())].into_iter().chain(more)) {
        let row = toml! { key_1 = key created_2 = revision modified_3 = revision version_4 = 1 value_5 = value };
        put("key", Value::Array(vec![revision.into(), "_".into(), 0.into()]), row.into());
    }
    for (bucket, key, value) in &changes.rows {
        assert!(BUCKETS.contains(&bucket.as_str()), "there is no bucket {bucket}");
        put(bucket, key.clone(), value.clone());
    }
    for (bucket, key) in &changes.without {
        rows.remove(&(bucket.clone(), bytes(key))).expect("a row that is to be left out exists");
    }
    Backend(rows)
}

fn url(member: i64) -> String {
    peer_url(NodeNumber(member as usize))
}

impl Source for Backend {
    type Row<'a> = Row<'a>;

    fn buckets(&self) -> &'static [&'static str] {
        BUCKETS
    }

    fn rows<'a>(&'a self, bucket: &'static str, after: Option<&[u8]>) -> Rows<'a, Row<'a>> {
        assert!(after.is_none(), "the file is written in one chunk");
        let rows = self.0.iter().filter(move |((name, _), _)| name == bucket);
        Box::new(rows.map(|((_, key), value)| Row { key, value }))
    }
}

impl bbolt::Row for Row<'_> {
    fn key(&self) -> &[u8] {
        self.key
    }

    fn value_len(&self) -> usize {
        self.value.len()
    }

    fn put_value(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.value);
    }
}
