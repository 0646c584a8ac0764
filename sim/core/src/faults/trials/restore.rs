//! Three members start from directories like those of `etcdutl snapshot restore`, of which one may be of the wrong backup.
use std::path::Path;

use detcd_core::{
    format::wal::{self, HardState, Metadata, WalSnapshot, Writer},
    replica::Snapshot,
    state_machine::{
        StateMachine,
        command::{Command, LoggedCommand, Put},
        membership::{ConfChange, Member, cluster_id},
    },
    types::{Index, LeaseId, MemberId, RequestId, Term},
};
use detcd_node::{config::Config, storage::snapshots::SnapshotEncoder};

use super::{
    damage::{self, DB, LOG},
    drill,
};
use crate::{
    faults::Injection,
    history::NodeNumber,
    world::{
        addresses::{node_ip, peer_url},
        isolated::{IsolatedMachine, IsolatedNet},
        seed::Seed,
    },
};

/// How many keys the right backup has.
const KEYS: u64 = 3;
/// The term of a restored directory.
const TERM: Term = Term(1);
/// The term in which the backup was made.
const OLD_TERM: Term = Term(7);

#[derive(Debug, Clone, Copy)]
struct Backup {
    keys: u64,
    /// It is a copy of the `db` of a running member.
    is_of_running_member: bool,
}

const RIGHT: Backup = Backup { keys: KEYS, is_of_running_member: false };

/// The members with the right backup must serve it, also if the third one has another backup.
pub async fn run(injection: &Injection<'_>, seed: Seed) {
    let older = Backup { keys: KEYS - 1, ..RIGHT };
    let running = Backup { is_of_running_member: true, ..RIGHT };
    let serves = format!("serves {KEYS} keys");
    let cases = [
        ("the same backup", RIGHT, false, &*serves),
        ("an older backup", older, false, "refuses: …they were not restored alike…"),
        ("a running member's db", running, false, "refuses: …was restored from a copy of a running member's db…"),
        ("a running member's db, and --accept-old-copy", running, true, &*serves),
    ];
    for (number, (name, backup, accept_old_copy, expected)) in (0..).zip(cases) {
        let seed = seed.child("restore", number);
        let odd = seed.draws().below(3) as usize;
        let net = IsolatedNet::new(seed.child("isolated", 0));
        let configs = [1, 2, 3].map(|at| drill::config(&format!("r{at}"), node_ip(at), &peer_url(NodeNumber(at))));
        let members =
            configs.each_ref().map(|config| Member::initial(&config.name, config.advertise_peer_urls.clone(), "drill"));
        let mut sites = Vec::new();
        for (at, config) in configs.into_iter().enumerate() {
            let machine = net.machine(NodeNumber(at + 1), node_ip(at + 1));
            restore(&machine, &members, members[at].id, if at == odd { backup } else { RIGHT }).await;
            sites.push((machine, Config { accept_old_copy, ..config }));
        }
        sites.iter_mut().for_each(|(machine, config)| machine.start(config));
        for (at, (machine, config)) in sites.iter().enumerate() {
            let keys = drill::served_keys(machine, &*net.client, config).await;
            let got = keys.map_or_else(|error| error, |keys| format!("serves {} keys", keys.len()));
            let subject = format!("a restored cluster in which r{} has {name}: {}", odd + 1, config.name);
            injection.record_trial(&subject, &[if at == odd { expected } else { &serves }], &got);
        }
    }
}

/// The index is the same for every backup, so raft sees no difference between them.
async fn restore(machine: &IsolatedMachine, members: &[Member], own: MemberId, backup: Backup) {
    let mut state_machine = StateMachine::default();
    for index in 1..=KEYS {
        let put = Put {
            key: format!("key {index}").into(),
            value: "value".into(),
            lease: LeaseId(0),
            previous: false,
            ignore_value: false,
            ignore_lease: false,
        };
        let command = Ok(if index <= backup.keys { Command::Put(put) } else { Command::Nothing });
        state_machine.apply(Index(index), OLD_TERM, LoggedCommand { header: RequestId(index).into(), command }, false);
    }
    for (index, member) in (KEYS + 1..).zip(members) {
        state_machine.apply_conf_change(Index(index), OLD_TERM, ConfChange::Add(member.clone())).expect("it is new");
    }
    let (index, conf_state) = (state_machine.applied(), state_machine.membership.conf_state());
    let (mut writer, mut log) = (Writer::new(0), Vec::new());
    writer.begin(&mut log, Metadata { member: own, cluster: cluster_id(members) }, None);
    writer.snapshot(&mut log, &WalSnapshot { index, term: TERM, conf_state: Some(conf_state) });
    writer.state(&mut log, HardState { term: TERM, vote: MemberId(0), commit: index });
    damage::write(machine.disk(), &Path::new(LOG).join(wal::segment_name(0, Index(0))), log).await;

    let snapshot = Snapshot(Box::new(state_machine));
    let mut encoder = match backup.is_of_running_member {
        true => SnapshotEncoder::of(snapshot).await,
        false => SnapshotEncoder::of_stopping_member(snapshot).await,
    };
    let mut db = Vec::new();
    while let Some(chunk) = encoder.next().await {
        db.extend(chunk);
    }
    let row = |term: Term| [&b"term"[..], &term.0.to_be_bytes()].concat();
    let (old, new) = (row(OLD_TERM), row(TERM));
    let at = db.windows(old.len()).position(|bytes| bytes == old).expect("a backend has a row with its term");
    db[at..at + new.len()].copy_from_slice(&new);
    damage::write(machine.disk(), Path::new(DB), db).await;
}
