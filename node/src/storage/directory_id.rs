//! Identifies a member's data directory, and remembers those of the other members.
//!
//! Raft trusts a member to remember its votes and the entries that it acknowledged. A member whose disk was replaced
//! has forgotten them, yet it comes back with the same id when it is started with its old flags. So each data directory
//! has an identity, and members remember each other's. `peers/identity.rs` compares them.
//!
//! An identity has two parts. The *directory* is a random number chosen at its creation. The *run* is a random number
//! chosen at each start. A directory knows all its runs. If a peer remembers a run that the directory does not know,
//! then the directory is an older copy. A copy that was made since the last start cannot be told from the original in
//! this way.
//!
//! The data is *confirmed* once a comparison has found the same data on all members. Each snapshot from another member
//! ends the confirmation, because it could pass on wrong data. So confirmed members that agree are independent
//! witnesses.
//!
//! All this is in `member/directory.json` in the data directory. etcd ignores that file.
//!
//! Invariants:
//! - A peer's identity is durable here before any raft message of that peer is processed.
//! - A run that a peer has reported for itself is replaced only by a later run, provided that the peer counts its runs.
//! - The end of a confirmation is durable before a snapshot of another member is used.
//! - The file is replaced as a whole: it is either as before a change or as after it.
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use detcd_core::{
    state_machine::hash_bytes,
    types::{Index, MemberId},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::disk::{failed, open_failed, read_whole};
use crate::{
    error::Failure,
    runtime::host::{Disk, File, Open, is_full},
};

/// The number of its own runs (starts of the member) that a directory remembers. Once it has forgotten any runs, it can
/// no longer tell that it is an older copy, so it accepts any run that a peer remembers for it.
const RUNS_MAX: usize = 1_000;
/// While no quorum accepts the directory, it remembers up to this many runs (starts of the member) in addition to
/// [`RUNS_MAX`]. If there are more, one from the middle of these extra runs is dropped, because no peer knows it.
const UNACCEPTED_RUNS_MAX: usize = 200;

/// The identity of a data directory: the directory's random id, and the random id of one run (one start of its member).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub directory: u64,
    pub run: u64,
}

/// The last known identity of each member.
pub type Identities = BTreeMap<MemberId, Identity>;

/// The peer that sent a list of [`Identities`]. The list includes that peer's own identity.
#[derive(Debug, Clone, Copy)]
pub struct Sender {
    pub member: MemberId,
    /// The sender's [`DirectoryId::runs`]. Earlier releases do not send it.
    pub runs: Option<usize>,
}

/// The origin of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Beginning {
    /// The directory was created with a new cluster, whose store had this revision.
    WithCluster(i64),
    /// The directory's member joined a cluster, and has not run before.
    Joined,
    /// etcd has run on this directory before, and detcd has taken it over.
    FromEtcd,
}

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Content {
    directory: u64,
    /// The revision of the store with which the log began: 1 for a new cluster, more for one that was restored from a
    /// snapshot. `None` if the member joined a cluster, or came from etcd.
    first_revision: Option<i64>,
    #[serde(default)]
    from_etcd: bool,
    /// The latest runs, the current one last.
    runs: Vec<u64>,
    /// Whether older runs were dropped from `runs`.
    forgot_runs: bool,
    /// Whether a quorum has exchanged raft messages with this directory.
    accepted: bool,
    /// Whether the data is confirmed: a comparison found the same data on all members, and no snapshot has been
    /// received since.
    #[serde(default)]
    confirmed: bool,
    /// The identities of the peers, by member id.
    peers: BTreeMap<u64, Identity>,
}

pub struct DirectoryId {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    content: Mutex<Content>,
    /// The lock that keeps writes of the file from overlapping. The flag inside is true if the last write failed, in
    /// which case the file may have either the old or the new content.
    writing: tokio::sync::Mutex<bool>,
    /// The highest number of runs that each peer has reported. It need not be durable, because no connection outlasts
    /// this process.
    runs_of_peers: Mutex<BTreeMap<MemberId, usize>>,
    /// The index of the newest snapshot that another member has sent in this run.
    copied_until: Mutex<Index>,
    copied: Notify,
}

/// Returns the path of `directory.json`, if the data directory has that file.
pub async fn find(disk: &dyn Disk, data_dir: &Path) -> Result<Option<PathBuf>, Failure> {
    let path = file_in(data_dir);
    match disk.open(&path, Open::Read).await {
        Ok(_) => Ok(Some(path)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(open_failed(&path, error)),
    }
}

/// Fails if the file is damaged. Changes nothing.
pub async fn check(disk: &dyn Disk, data_dir: &Path) -> Result<(), Failure> {
    read(disk, &file_in(data_dir)).await.map(drop)
}

fn file_in(data_dir: &Path) -> PathBuf {
    data_dir.join("member/directory.json")
}

async fn read(disk: &dyn Disk, path: &Path) -> Result<Option<Content>, Failure> {
    let file = match disk.open(path, Open::Read).await {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(open_failed(path, error)),
    };
    let bytes = read_whole(&*file).await.map_err(|error| failed("read", path, error))?;
    let reason = "its checksum does not match".to_owned();
    parse(&bytes).map(Some).ok_or_else(|| Failure::DamagedFile { path: path.to_owned(), reason })
}

impl DirectoryId {
    /// Reads the file in `data_dir`, or creates it, and begins a new run. `seed` differs at every start. `beginning`
    /// is used only if there is no file yet.
    pub async fn open(
        disk: Arc<dyn Disk>,
        data_dir: &Path,
        seed: u64,
        beginning: Beginning,
    ) -> Result<DirectoryId, Failure> {
        let path = file_in(data_dir);
        let random = |purpose: u64| hash_bytes(&[seed.to_be_bytes(), purpose.to_be_bytes()].concat());
        let mut content = read(&*disk, &path).await?.unwrap_or_else(|| Content {
            directory: random(0),
            first_revision: match beginning {
                Beginning::WithCluster(revision) => Some(revision),
                Beginning::Joined | Beginning::FromEtcd => None,
            },
            from_etcd: beginning == Beginning::FromEtcd,
            runs: Vec::new(),
            forgot_runs: false,
            accepted: false,
            confirmed: false,
            peers: BTreeMap::new(),
        });
        let before = (!content.runs.is_empty()).then(|| content.clone());
        content.runs.push(random(1));
        if content.runs.len() > RUNS_MAX + UNACCEPTED_RUNS_MAX {
            content.runs.remove(RUNS_MAX + UNACCEPTED_RUNS_MAX / 2);
        }
        let id = DirectoryId {
            disk,
            path,
            content: Mutex::new(content),
            writing: Default::default(),
            runs_of_peers: Mutex::default(),
            copied_until: Mutex::default(),
            copied: Notify::new(),
        };
        let content = id.content.lock().clone();
        match (id.write(&content).await, before) {
            (Ok(()), _) => {}
            // A member must be able to restart on a full disk. The new run cannot be recorded then, so the member keeps
            // the identity of its previous run.
            (Err(error), Some(before)) if is_full(&error) => {
                id.sync_name().await.map_err(|error| failed("write", &id.path, error))?;
                *id.content.lock() = before;
            }
            (Err(error), _) => return Err(failed("write", &id.path, error)),
        }
        Ok(id)
    }

    pub fn own(&self) -> Identity {
        let content = self.content.lock();
        Identity { directory: content.directory, run: *content.runs.last().expect("a run has begun") }
    }

    /// Returns the number of runs (starts of the member) that this directory remembers. Each start raises the number,
    /// so peers can tell from it which of two runs is later. That stops working once the directory forgets old runs,
    /// but from then on the directory accepts any run that a peer remembers anyway.
    pub fn runs(&self) -> usize {
        self.content.lock().runs.len()
    }

    /// Returns whether `run` is one of this directory's runs, which are the starts of its member.
    pub fn knows_run(&self, run: u64) -> bool {
        let content = self.content.lock();
        content.forgot_runs || content.runs.contains(&run)
    }

    /// Returns whether a quorum has exchanged raft messages with this directory, in this run or an earlier one.
    pub fn is_accepted(&self) -> bool {
        self.content.lock().accepted
    }

    /// Returns whether this directory's member has run as etcd, and no quorum has accepted it since. No peer knows its
    /// identity then.
    pub(crate) fn is_just_from_etcd(&self) -> bool {
        let content = self.content.lock();
        content.from_etcd && !content.accepted
    }

    pub(crate) async fn set_accepted(&self) -> io::Result<()> {
        self.change(|content| content.accepted = true).await
    }

    /// Forgets the runs beyond `RUNS_MAX`. Call this only once a quorum has accepted this run for some time. Otherwise
    /// an older copy that is refused and restarted again and again would forget runs too, and could then no longer tell
    /// that it is an older copy.
    pub(crate) async fn forget_old_runs(&self) -> io::Result<()> {
        self.change(|content| {
            let old = content.runs.len().saturating_sub(RUNS_MAX);
            content.runs.drain(..old);
            content.forgot_runs |= old > 0;
        })
        .await
    }

    pub fn is_confirmed(&self) -> bool {
        self.content.lock().confirmed
    }

    /// Marks the data as no longer confirmed by a comparison, because this member may now use a peer's snapshot with
    /// this index.
    pub(crate) async fn take_copy(&self, index: Index) -> io::Result<()> {
        self.change(|content| {
            content.confirmed = false;
            let mut until = self.copied_until.lock();
            *until = index.max(*until);
        })
        .await?;
        self.copied.notify_one();
        Ok(())
    }

    /// Waits until the data no longer counts as confirmed by a comparison. Returns at once if it is already
    /// unconfirmed.
    pub async fn unconfirmed(&self) {
        while self.is_confirmed() {
            self.copied.notified().await;
        }
    }

    /// Records that a comparison found the same data on all members, when this member had applied at least the index
    /// `applied`. It has no effect if this member has received a snapshot with a higher index, because that data was
    /// not compared.
    pub async fn confirm(&self, applied: Index) -> io::Result<()> {
        self.change(|content| content.confirmed |= applied >= *self.copied_until.lock()).await
    }

    /// Applies `change` to the content, and writes the file. The write is skipped if nothing has changed, unless the
    /// previous write failed.
    async fn change(&self, change: impl FnOnce(&mut Content)) -> io::Result<()> {
        let mut has_failed = self.writing.lock().await;
        let mut content = self.content.lock().clone();
        change(&mut content);
        if *has_failed || content != *self.content.lock() {
            *has_failed = true;
            self.write(&content).await?;
            *has_failed = false;
            *self.content.lock() = content;
        }
        Ok(())
    }

    /// See [`Content::first_revision`].
    pub fn first_revision(&self) -> Option<i64> {
        self.content.lock().first_revision
    }

    pub fn peers(&self) -> Identities {
        self.content.lock().peers.iter().map(|(member, identity)| (MemberId(*member), *identity)).collect()
    }

    /// Stores what is new in `told`, the identities that a peer has reported: those of members that were not known yet,
    /// and the current run of `sender`. Also forgets removed members, because their ids are never reused.
    ///
    /// Returns `Ok(true)` once the changes are durable. The exception is a full disk, on which a known peer's new run
    /// is skipped. Returns `Ok(false)` and stores nothing if a member is already known with a different directory.
    pub(crate) async fn remember(
        &self,
        told: &Identities,
        sender: Option<Sender>,
        is_removed: impl Fn(MemberId) -> bool,
    ) -> io::Result<bool> {
        if self.news(told, sender).is_empty() {
            self.count_runs(sender);
            return Ok(true); // Return without taking the lock, because a disk that hangs must not cut off known peers.
        }
        let _writing = self.writing.lock().await;
        // Check again, because other tasks may have written meanwhile.
        let new = self.news(told, sender);
        let mut content = self.content.lock().clone();
        let differs = |(member, identity): (&MemberId, &Identity)| {
            content.peers.get(&member.0).is_some_and(|known| known.directory != identity.directory)
        };
        if new.iter().any(differs) {
            return Ok(false);
        }
        let is_new = new.keys().any(|member| !content.peers.contains_key(&member.0));
        content.peers.retain(|member, _| !is_removed(MemberId(*member)));
        content.peers.extend(new.iter().map(|(member, identity)| (member.0, *identity)));
        match self.write(&content).await {
            // The disk is full, but the only change is a new run of a known peer. Ignore the error, because a member
            // with a full disk is still needed for a quorum.
            Err(error) if is_full(&error) && !is_new => return Ok(true),
            result => result?,
        }
        *self.content.lock() = content;
        self.count_runs(sender);
        Ok(true)
    }

    /// Returns the identities in `told` that the file lacks. A peer's new run counts only if that peer is the sender,
    /// because what a sender says about the runs of others may be out of date. It does not count either if the message
    /// is a delayed one from an earlier run of the sender.
    fn news(&self, told: &Identities, sender: Option<Sender>) -> Identities {
        let current = sender.filter(|sender| {
            sender
                .runs
                .is_none_or(|runs| self.runs_of_peers.lock().get(&sender.member).is_none_or(|most| runs >= *most))
        });
        let content = self.content.lock();
        let mut new = told.clone();
        new.retain(|member, identity| match content.peers.get(&member.0) {
            Some(known) if current.is_some_and(|sender| sender.member == *member) => known != identity,
            Some(known) => known.directory != identity.directory,
            None => true,
        });
        new
    }

    fn count_runs(&self, sender: Option<Sender>) {
        if let Some(Sender { member, runs: Some(runs) }) = sender {
            self.runs_of_peers.lock().entry(member).and_modify(|most| *most = runs.max(*most)).or_insert(runs);
        }
    }

    async fn write(&self, content: &Content) -> io::Result<()> {
        let (temporary, file) = self.create_temporary().await?;
        file.write_sync(0, format(content).into_bytes()).await?;
        self.disk.rename(&temporary, &self.path).await?;
        self.sync_dir().await
    }

    /// Makes the previous process's rename of the file durable.
    ///
    /// Syncing the directory is not enough. If that process's directory sync failed, a later sync writes the rename
    /// only after its source or target name has changed again. So the temporary file is created first.
    async fn sync_name(&self) -> io::Result<()> {
        self.create_temporary().await?;
        self.sync_dir().await
    }

    async fn create_temporary(&self) -> io::Result<(PathBuf, Arc<dyn File>)> {
        let temporary = self.path.with_extension("json.tmp");
        match self.disk.remove(&temporary).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = self.disk.open(&temporary, Open::Create).await?;
        Ok((temporary, file))
    }

    async fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir(self.path.parent().expect("the file is in a directory")).await
    }
}

/// Formats the file as two lines: the checksum of the second line, and the content as JSON.
fn format(content: &Content) -> String {
    let json = serde_json::to_string(content).expect("the content is plain data");
    format!("{:08x}\n{json}\n", crc32c::crc32c(json.as_bytes()))
}

/// Parses the file. Returns `None` if the text is not what `format` writes.
fn parse(bytes: &[u8]) -> Option<Content> {
    let (checksum, json) = std::str::from_utf8(bytes).ok()?.strip_suffix('\n')?.split_once('\n')?;
    (checksum == format!("{:08x}", crc32c::crc32c(json.as_bytes()))).then(|| serde_json::from_str(json).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::testing::Memory;

    async fn open(disk: &Arc<Memory>, seed: u64) -> DirectoryId {
        DirectoryId::open(disk.clone(), Path::new("/data"), seed, Beginning::WithCluster(1)).await.unwrap()
    }

    #[tokio::test]
    async fn a_directory_knows_its_own_runs_and_its_peers_after_a_restart() {
        let disk = Arc::new(Memory::default());
        let first = open(&disk, 7).await;
        let peers = Identities::from([(MemberId(2), Identity { directory: 20, run: 21 })]);
        let removed = Identities::from([(MemberId(3), Identity { directory: 30, run: 31 })]);
        first.remember(&removed, None, |_| false).await.unwrap();
        first.remember(&peers, None, |member| member == MemberId(3)).await.unwrap();
        let second = open(&disk, 8).await;
        assert_eq!((second.own().directory, second.peers()), (first.own().directory, peers));
        assert!(second.knows_run(first.own().run) && second.knows_run(second.own().run));
        assert!(!first.knows_run(second.own().run), "a copy from before the restart is an older one");
        assert_ne!(open(&Arc::default(), 9).await.own().directory, first.own().directory);
    }

    /// Simulates a report from `sender` that member 2's current run is `run`. `runs` is the number of times that the
    /// sender has started.
    async fn tell(directory: &DirectoryId, sender: u64, runs: Option<usize>, run: u64) {
        let told = Identities::from([(MemberId(2), Identity { directory: 20, run })]);
        let sender = Sender { member: MemberId(sender), runs };
        assert!(directory.remember(&told, Some(sender), |_| false).await.unwrap());
    }

    #[tokio::test]
    async fn the_run_of_a_peer_is_replaced_only_by_a_later_one() {
        let directory = open(&Arc::default(), 7).await;
        let run = || directory.peers()[&MemberId(2)].run;
        tell(&directory, 3, Some(9), 22).await;
        assert_eq!(run(), 22, "nothing better is known");
        tell(&directory, 2, Some(2), 22).await;
        tell(&directory, 2, Some(1), 21).await;
        assert_eq!(run(), 22, "a message of the first run was delayed");
        tell(&directory, 2, Some(3), 23).await;
        tell(&directory, 3, Some(9), 22).await;
        assert_eq!(run(), 23, "member 3 has not met the third run");
        tell(&directory, 2, None, 24).await;
        assert_eq!(run(), 24, "the peer runs an earlier release");
    }

    #[tokio::test]
    async fn an_earlier_run_that_waits_for_the_disk_does_not_replace_a_later_one() {
        for sender in [2, 3] {
            let directory = open(&Arc::default(), 7).await;
            let writing = directory.writing.lock().await;
            let later = tell(&directory, 2, Some(2), 22);
            let earlier = tell(&directory, sender, Some(1), 21);
            futures::future::join3(later, earlier, async { drop(writing) }).await;
            assert_eq!(directory.peers()[&MemberId(2)].run, 22, "told by member {sender}");
        }
    }

    #[tokio::test]
    async fn a_member_restarts_without_room_for_the_file() {
        for reason in [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded] {
            let disk = Arc::new(Memory::default());
            let first = open(&disk, 7).await;
            let identity = |run| Identity { directory: 20, run };
            let peer = |member, run| Identities::from([(MemberId(member), identity(run))]);
            first.remember(&peer(2, 21), None, |_| false).await.unwrap();
            *disk.full.lock() = Some(reason);
            let second = open(&disk, 8).await;
            assert_eq!(second.own(), first.own(), "it continues the last run");
            let sender = Some(Sender { member: MemberId(2), runs: Some(2) });
            assert!(second.remember(&peer(2, 22), sender, |_| false).await.unwrap(), "the peer has only restarted");
            assert_eq!(second.remember(&peer(3, 31), None, |_| false).await.unwrap_err().kind(), reason);
        }
    }

    #[tokio::test]
    async fn only_an_accepted_directory_believes_a_run_that_it_does_not_know() {
        let disk = Arc::new(Memory::default());
        let first = open(&disk, 0).await.own().run;
        for seed in 1..2 * RUNS_MAX as u64 {
            open(&disk, seed).await;
        }
        let last = open(&disk, u64::MAX).await;
        assert!(last.knows_run(first) && !last.knows_run(7));
        assert_eq!(last.content.lock().runs.len(), RUNS_MAX + UNACCEPTED_RUNS_MAX);
        last.forget_old_runs().await.unwrap();
        assert!(last.knows_run(first) && last.knows_run(7));
        assert_eq!(last.content.lock().runs.len(), RUNS_MAX);
    }

    #[tokio::test]
    async fn a_confirmation_lasts_until_a_snapshot_comes() {
        let disk = Arc::new(Memory::default());
        open(&disk, 1).await.confirm(Index(5)).await.unwrap();
        let second = open(&disk, 2).await;
        assert!(second.is_confirmed());
        second.take_copy(Index(9)).await.unwrap();
        second.confirm(Index(8)).await.unwrap();
        assert!(!second.is_confirmed(), "the comparison was of the data before the snapshot");
        assert!(!open(&disk, 3).await.is_confirmed());
        second.confirm(Index(9)).await.unwrap();
        assert!(second.is_confirmed());
    }

    #[test]
    fn the_file_of_an_earlier_release_is_not_confirmed() {
        let json = r#"{"directory":5,"first_revision":1,"runs":[6],"forgot_runs":false,"accepted":true,"peers":{}}"#;
        let text = format!("{:08x}\n{json}\n", crc32c::crc32c(json.as_bytes()));
        assert!(parse(text.as_bytes()).is_some_and(|content| content.accepted && !content.confirmed));
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let peers = BTreeMap::from([(2, Identity { directory: 20, run: 21 })]);
        let content = Content {
            directory: 5,
            first_revision: None,
            from_etcd: true,
            runs: vec![6, 7],
            forgot_runs: false,
            accepted: true,
            confirmed: true,
            peers,
        };
        let text = format(&content).into_bytes();
        assert_eq!(parse(&text), Some(content));
        for bit in 0..text.len() * 8 {
            let mut damaged = text.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(parse(&damaged), None, "bit {bit}: {}", String::from_utf8_lossy(&damaged));
        }
    }
}
