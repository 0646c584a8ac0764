//! Inspects and modifies a member's files for the steps of a script. Random damage is in `damage.rs`.
use std::path::Path;

use detcd_core::{
    format::snap,
    state_machine::v2store,
    types::{Index, Term},
};
use detcd_node::storage::directory_id::{Beginning, DirectoryId};
use detcd_world::disk::{FaultSpan, IoKind, Paths, SimDisk};

use super::{
    damage::{self, DB, LOG, MEMBER_DIR, SNAPSHOTS},
    member::Member,
};

pub fn names(disk: &SimDisk, dir: &str) -> Vec<String> {
    disk.names(Path::new(dir)).unwrap_or_default()
}

pub fn list(disk: &SimDisk) -> String {
    [MEMBER_DIR, SNAPSHOTS].map(|dir| names(disk, dir).join(" ")).join("; ")
}

pub fn count(disk: &SimDisk) -> String {
    let count = |dir, end| names(disk, dir).iter().filter(|name| name.ends_with(end)).count();
    format!("{} segments, {} snapshots", count(LOG, ".wal"), count(SNAPSHOTS, ".snap"))
}

/// The offset of each occurrence of the text in `db`.
pub fn find_in_db(disk: &SimDisk, text: &str) -> Vec<u64> {
    let db = disk.contents(Path::new(DB)).expect("the member has a db");
    (0..).zip(db.windows(text.len())).filter(|(_, bytes)| *bytes == text.as_bytes()).map(|(at, _)| at).collect()
}

pub fn damage_text(disk: &SimDisk, text: &str, copies_max: usize) {
    let offsets = find_in_db(disk, text);
    assert!(!offsets.is_empty(), "the db lacks {text:?}, which is to be damaged");
    for offset in offsets.into_iter().take(copies_max) {
        disk.flip_bit(Path::new(DB), offset, 0).expect("it is durable");
    }
}

pub fn fail_path(disk: &SimDisk, end: &str) {
    for io in [IoKind::Read, IoKind::Write, IoKind::Sync, IoKind::Entry] {
        let end = end.to_owned();
        disk.fail_io(io, FaultSpan::Next(u64::MAX), Paths::that(move |path| path.ends_with(&end)));
    }
}

/// Changes the directory as if the member had started `starts` times, and had exited each time before any peer accepted
/// it.
pub async fn count_starts(disk: &SimDisk, starts: u64) {
    for start in 0..starts {
        identify(disk, !start, Beginning::Joined).await;
    }
}

/// Opens the data directory's id file, as a member does when it starts.
pub async fn identify(disk: &SimDisk, seed: u64, beginning: Beginning) -> DirectoryId {
    DirectoryId::open(disk.new_process(), Path::new("/data"), seed, beginning).await.expect("the disk has no fault")
}

pub fn read_snap(member: &Member) -> Result<String, String> {
    let (term, index) = newest_snap(member)?;
    let path = Path::new(SNAPSHOTS).join(snap::name(term, index));
    let bytes = member.machine.disk().contents(&path).unwrap_or_default();
    let file = snap::Snapshot::decode(&bytes).map_err(|error| error.to_string())?;
    if file.term != term || file.index != index {
        return Err(format!("{} has index {} of term {}", path.display(), file.index, file.term));
    }
    let described = v2store::read(&file.data).map_err(|error| error.to_string())?.membership;
    let members: Vec<_> = described.members().map(|member| member.id.0).collect();
    Ok(format!("voters {:x?}, learners {:x?}, members {members:x?}", file.conf_state.voters, file.conf_state.learners))
}

/// Makes the member's files look as if the installation of a snapshot had been interrupted. Also adds a later snapshot
/// that is not recorded in the WAL.
pub async fn interrupt_install(member: &Member) {
    let (_, index) = newest_snap(member).expect("an earlier step has read it");
    let disk = member.machine.disk();
    let db = disk.contents(Path::new(DB)).expect("the member has a db");
    damage::write(disk, &Path::new(SNAPSHOTS).join(snap::db_name(index)), db).await;
    damage::write(disk, &Path::new(SNAPSHOTS).join(snap::db_name(Index(index.0 + 1))), b"unconfirmed".into()).await;
    disk.remove_file(Path::new(DB)).expect("it has just been read");
}

/// Returns the term and index of the newest `.snap` file that the member wrote. Fails if there is none, or if the
/// snapshot directory has files that the member should have removed.
fn newest_snap(member: &Member) -> Result<(Term, Index), String> {
    let mut files = names(member.machine.disk(), SNAPSHOTS);
    files.retain(|name| !name.ends_with(".tmp"));
    // A `before-repair.db` that came with the copied disk may stay, because only an operator removes this file.
    files.retain(|name| name != "before-repair.db" || !member.inherited.contains(name));
    let (snaps, others): (Vec<_>, Vec<_>) = files.iter().partition(|name| snap::parse_name(name).is_some());
    let is_tidy = others == ["db"] && snaps.len() <= member.config.snapshots_kept + 1;
    // Snapshot files that came with the copied disk are ignored. They may belong to a snapshot that the member received
    // and never used.
    let own = snaps.into_iter().filter(|name| !member.inherited.contains(name));
    own.filter_map(|name| snap::parse_name(name)).max().filter(|_| is_tidy).ok_or_else(|| format!("leaves {files:?}"))
}
