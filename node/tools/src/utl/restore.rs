//! `snapshot restore` and `snapshot restore-cluster`: create the data directories of a new cluster from a snapshot.
//!
//! As with etcd's tool (`Restore` in `etcdutl/snapshot/v3_snapshot.go`), the new log begins with a snapshot in term 1,
//! whose index is the number of members. So each member may be restored by either tool.
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::SystemTime,
};

use detcd_core::{
    format::{
        snap,
        wal::{self, HardState, Metadata, WalSnapshot},
    },
    mvcc::{Position, RowKey},
    state_machine::{
        backend::{
            CONF_STATE, CONSISTENT_INDEX, DIGEST, KEY, MEMBERS, MEMBERS_REMOVED, META, SCHEDULED_COMPACTION, TERM,
        },
        conf_state,
        membership::{Member, Membership, cluster_id},
        v2store,
    },
    types::{Index, MemberId, Revision, Term},
};
use detcd_node::config::{RECORDINGS_DIR, normal_url, parse_initial_cluster};

use super::{backend::Backend, rows::Rows};
use crate::{
    command::{Args, Command, Flag, command, number, switch, text},
    error::{Error, Result, warn},
    files,
    output::say,
};

const FIRST_TERM: Term = Term(1);

const SKIP_HASH_CHECK: Flag =
    switch("skip-hash-check", "accept a file without a valid SHA-256, such as a copy of member/snap/db");
const BUMP: Flag = number("bump-revision", "0", "add this to the revision, so that no client has seen a later one");
const MARK: Flag =
    switch("mark-compacted", "compact at the new revision, so that all watches end; needed with --bump-revision");

pub const RESTORE: Command =
    command("restore", "FILE", "make the data directory of one member of a new cluster", restore).with(&[
        text("data-dir", "", "directory to create; the default is the name followed by .etcd"),
        text("wal-dir", "", "directory of the write-ahead log, if it is not in the data directory"),
        text("name", "default", "name of this member"),
        text(
            "initial-cluster",
            "default=http://localhost:2380",
            "all members, as NAME=PEER_URL and separated by commas",
        ),
        text("initial-cluster-token", "etcd-cluster", "token that distinguishes this cluster from earlier ones"),
        text("initial-advertise-peer-urls", "http://localhost:2380", "peer URLs of this member"),
        SKIP_HASH_CHECK,
        BUMP,
        MARK,
        number("initial-memory-map-size", "0", "has no effect"),
    ]);

pub const RESTORE_CLUSTER: Command = command(
    "restore-cluster",
    "FILE --initial-cluster=NAME=PEER_URL,...",
    "check a snapshot, and print the command that restores it on each machine\n\n\
     With --output-dir it makes all directories here.",
    restore_cluster,
)
.with(&[
    text("initial-cluster", "", "all members, as NAME=PEER_URL and separated by commas"),
    text("initial-cluster-token", "", "token that distinguishes this cluster from earlier ones; by default a new one"),
    text("data-dir", "", "the data directory on the machines, for the printed commands"),
    text("output-dir", "", "make a directory NAME.etcd for each member in this one"),
    SKIP_HASH_CHECK,
    BUMP,
    MARK,
]);

/// The data that is written to the directory of every member of the restored cluster.
struct Cluster {
    members: Vec<Member>,
    membership: Membership,
    rows: Rows,
}

fn restore(args: &Args) -> Result<()> {
    let snapshot = args.only_file("snapshot restore requires exactly one argument")?;
    let bump = bump(args)?;
    let members = members(args, &args.text("initial-cluster-token"))?;
    let name = args.text("name");
    let unlisted = || Error::failed(format!("couldn't find local name {name:?} in the initial cluster configuration"));
    let advice = "--name must be in --initial-cluster, with the URLs of --initial-advertise-peer-urls";
    let own = members.iter().find(|member| member.name == name).ok_or_else(|| unlisted().advise(advice))?.clone();
    let advertised = Vec::from_iter(args.list("initial-advertise-peer-urls").iter().map(|url| normal_url(url)));
    if !is_same_place(&advertised, &own.peer_urls) {
        let text = format!(
            "--initial-advertise-peer-urls has {}, but --initial-cluster has {}",
            advertised.join(","),
            own.peer_urls.join(",")
        );
        return Err(Error::failed(text).advise(advice));
    }
    let data_dir = args.file("data-dir").unwrap_or_else(|| format!("{name}.etcd").into());
    let wal_dir = args.file("wal-dir").filter(|dir| *dir != data_dir.join("member/wal"));
    check_unused("data-dir", &data_dir)?;
    wal_dir.iter().try_for_each(|dir| check_unused("wal-dir", dir))?;
    let cluster = Cluster::new(args, &snapshot, members, bump)?;
    all_or_nothing(|created| cluster.write(own.id, &data_dir, wal_dir.as_deref(), created))?;
    for Member { id, name, peer_urls, .. } in &cluster.members {
        warn(format_args!("added member {id} {name}={}", peer_urls.join(",")));
    }
    warn(format_args!("restored snapshot {} as member {name} in {}", snapshot.display(), data_dir.display()));
    Ok(())
}

fn restore_cluster(args: &Args) -> Result<()> {
    let snapshot = args.only_file("snapshot restore-cluster requires exactly one argument")?;
    if !args.is_given("initial-cluster") {
        return Err(Error::bad_arguments(r#"required flag(s) "initial-cluster" not set"#));
    }
    let bump = bump(args)?;
    // Default to a fresh cluster token, so that any members of the old cluster that are still running cannot disturb
    // the new cluster.
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let token =
        Some(args.text("initial-cluster-token")).filter(|token| !token.is_empty()).unwrap_or(format!("restored-{now}"));
    let members = members(args, &token)?;
    let Some(output) = args.file("output-dir") else {
        return print_commands(args, &snapshot, &Cluster::new(args, &snapshot, members, bump)?, &token);
    };
    if let Some(member) = members.iter().find(|member| member.name.contains('/')) {
        let error = Error::failed(format!("the name {:?} cannot be that of a directory", member.name));
        return Err(error.advise("leave out --output-dir, and give each printed command a --data-dir"));
    }
    let dirs: Vec<_> = members.iter().map(|member| output.join(format!("{}.etcd", member.name))).collect();
    dirs.iter().try_for_each(|dir| check_unused("output-dir", dir))?;
    let cluster = Cluster::new(args, &snapshot, members, bump)?;
    let places = || cluster.members.iter().zip(&dirs);
    all_or_nothing(|created| places().try_for_each(|(member, dir)| cluster.write(member.id, dir, None, created)))?;
    for (Member { name, peer_urls, .. }, dir) in places() {
        say(format_args!("{} is the data directory of {name} at {}", dir.display(), peer_urls.join(",")))?;
    }
    say("Stop all old members, and put each directory in the place of the old one, with its owner.")?;
    say("Then start all members with their usual flags.")
}

/// Runs `write`, which must add each path that it creates to the given list. If `write` fails, those paths are removed.
fn all_or_nothing(write: impl FnOnce(&mut Vec<PathBuf>) -> Result<()>) -> Result<()> {
    let mut created = Vec::new();
    let written = write(&mut created);
    for path in created.iter().filter(|_| written.is_err()) {
        // Ignore a failure to clean up, because the original error is more useful to report.
        let _ = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    }
    written
}

fn print_commands(args: &Args, snapshot: &Path, cluster: &Cluster, token: &str) -> Result<()> {
    let file = snapshot.file_name().unwrap_or_default().to_string_lossy();
    say(format_args!(
        "# The snapshot is valid, and the new cluster has {} members.\n\
         # Stop all old members, move everything out of their data directories, and copy {file:?} to each machine.",
        cluster.members.len()
    ))?;
    for member in &cluster.members {
        let urls = member.peer_urls.join(",");
        let own =
            [("name", member.name.as_str()), ("initial-advertise-peer-urls", &urls), ("initial-cluster-token", token)];
        let shared = ["initial-cluster", "data-dir", "skip-hash-check", "bump-revision", "mark-compacted"];
        let shared = shared.into_iter().filter(|name| args.is_given(name)).map(|name| (name, args.text(name)));
        let flags = own.into_iter().map(|(name, value)| (name, value.to_owned())).chain(shared);
        let flags: String = flags.map(|(name, value)| format!(" \\\n  --{name}={}", for_shell(&value))).collect();
        say(format_args!("\n# On the machine of {:?}, as the user that runs the member:", member.name))?;
        say(format_args!("{} snapshot restore {}{flags}", args.program, for_shell(&file)))?;
    }
    say("\n# Then start all members with their usual flags.")
}

fn for_shell(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_.,:/=@".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

fn bump(args: &Args) -> Result<i64> {
    let bump = args.number("bump-revision");
    if bump < 0 || (bump > 0) != args.switch("mark-compacted") {
        // The message is copied from etcd, including its wrong name for the flag `--bump-revision`.
        let error = Error::bad_arguments("--mark-compacted required if --revision-bump > 0");
        return Err(error.advise("give both --bump-revision with a positive number and --mark-compacted, or neither"));
    }
    Ok(bump)
}

fn members(args: &Args, token: &str) -> Result<Vec<Member>> {
    let listed = parse_initial_cluster(&args.text("initial-cluster")).map_err(Error::failed)?;
    Ok(listed.into_iter().map(|member| Member::initial(&member.name, member.peer_urls, token)).collect())
}

/// Whether two lists of URLs name the same places. As in etcd, a host name and its address count as the same.
fn is_same_place(one: &[String], other: &[String]) -> bool {
    use std::net::ToSocketAddrs;
    let resolved = |url: &String| -> BTreeSet<_> {
        let Some((address, has_tls)) = detcd_node::config::parse_url(url) else { return BTreeSet::new() };
        address.to_socket_addrs().into_iter().flatten().map(|address| (address, has_tls)).collect()
    };
    let is_listed =
        |url| other.contains(url) || other.iter().any(|listed| !resolved(listed).is_disjoint(&resolved(url)));
    one.len() == other.len() && one.iter().all(is_listed)
}

fn check_unused(flag: &str, dir: &Path) -> Result<()> {
    // Two entries do not count as data: `lost+found`, which a fresh mount point already has, and the flight recorder's
    // directory, which a member never reads.
    let is_no_data = |entry: fs::DirEntry| ["lost+found", RECORDINGS_DIR].iter().any(|name| entry.file_name() == *name);
    let is_unused = |entries: fs::ReadDir| entries.flatten().all(is_no_data);
    // Refuse a path like `missing/../dir`. It does not exist now, but once `missing` is created it may lead to any
    // existing directory.
    let is_hidden = dir.ancestors().any(|path| path.ends_with("..") && !path.exists());
    if is_hidden || dir.exists() && !fs::read_dir(dir).is_ok_and(is_unused) {
        let error = Error::failed(format!("{flag} {:?} not empty or could not be read", dir.display().to_string()));
        return Err(error.advise(
            "nothing was written; stop the member and move everything out of the directory, or name a new one",
        ));
    }
    Ok(())
}

impl Cluster {
    fn new(args: &Args, snapshot: &Path, members: Vec<Member>, bump: i64) -> Result<Cluster> {
        let backend = Backend::open(snapshot)?;
        let checks_hash = !args.switch("skip-hash-check");
        if checks_hash {
            backend.check_hash()?;
        }
        let (mut rows, _) = Rows::load(&backend)?;
        if checks_hash && !backend.has_hash {
            let advice = "`snapshot save` did not write this file; --skip-hash-check accepts a copy of \
                          member/snap/db, which may lack the last writes";
            return Err(Error::failed("snapshot missing hash but --skip-hash-check=false").advise(advice));
        }
        let membership =
            Membership::restore(members.clone(), BTreeSet::new()).map_err(|error| Error::failed(error.to_string()))?;
        rows.bucket(MEMBERS).clear();
        rows.bucket(MEMBERS_REMOVED).clear();
        for member in &members {
            rows.put(
                MEMBERS,
                member.id.to_string().as_bytes(),
                &serde_json::to_vec(member).expect("a member is valid JSON"),
            );
        }
        rows.put(META, CONSISTENT_INDEX, &(members.len() as u64).to_be_bytes());
        rows.put(META, TERM, &FIRST_TERM.0.to_be_bytes());
        rows.put(META, CONF_STATE, &conf_state::to_json(&membership.conf_state()));
        // Remove the digest, because it is a hash over the old cluster's log and would be wrong for the new log.
        rows.bucket(META).remove(DIGEST);
        if bump > 0 {
            bump_revision(&mut rows, bump)?;
        }
        Ok(Cluster { members, membership, rows })
    }

    /// Writes one member's directory. If a crash interrupts this, no member can start from the incomplete directory,
    /// because the WAL is written last, and a member refuses a snapshot without a WAL.
    fn write(&self, own: MemberId, data_dir: &Path, wal_dir: Option<&Path>, created: &mut Vec<PathBuf>) -> Result<()> {
        let index = Index(self.members.len() as u64);
        let conf_state = self.membership.conf_state();
        let snap_dir = data_dir.join("member/snap");
        let wal_dir = wal_dir.map_or_else(|| data_dir.join("member/wal"), Path::to_owned);
        created.extend(files::create_directory(&snap_dir)?);
        let data = v2store::write(&self.membership, None).into();
        let snapshot = snap::Snapshot { index, term: FIRST_TERM, conf_state: conf_state.clone(), data };
        let snap_file = snap_dir.join(snap::name(FIRST_TERM, index));
        files::write(&snap_file, &snapshot.encode())?;
        files::sync_parent(&snap_file)?;
        let db = snap_dir.join("db");
        self.rows.write(files::create(&db)?, &db)?;
        files::sync_parent(&snap_file)?;

        let mut log = Vec::new();
        let mut writer = wal::Writer::new(0);
        writer.begin(&mut log, Metadata { member: own, cluster: cluster_id(&self.members) }, None);
        writer.snapshot(&mut log, &WalSnapshot { index, term: FIRST_TERM, conf_state: Some(conf_state) });
        writer.state(&mut log, HardState { term: FIRST_TERM, vote: None, commit: index });
        created.extend(files::create_directory(&wal_dir)?);
        let segment = wal_dir.join(wal::segment_name(0, Index(0)));
        let temporary = files::with_suffix(&segment, ".tmp");
        created.push(temporary.clone());
        files::write(&temporary, &log)?;
        created.push(segment.clone());
        files::rename(&temporary, &segment)
    }
}

/// Raises the store's revision by `bump`, by adding an empty record at the new revision. Also schedules a compaction at
/// that revision, which the member runs when it starts.
fn bump_revision(rows: &mut Rows, bump: i64) -> Result<()> {
    let last = rows.bucket(KEY).last_key().and_then(|key| RowKey::parse(key).ok()).map(|(position, _)| position.main);
    // Also consider the compacted revision, because in older versions of etcd a compaction may have removed the record
    // with the highest revision.
    let compacted = rows.get(META, SCHEDULED_COMPACTION).and_then(|value| RowKey::parse_compaction(value).ok());
    let last = last.max(compacted.map(|revision| revision.0)).unwrap_or(0);
    let too_large = || Error::bad_arguments(format!("--bump-revision={bump} leaves no room for later revisions"));
    let revision = last.checked_add(bump).filter(|revision| *revision <= i64::MAX / 2).ok_or_else(too_large)?;
    let key = RowKey::new(Position::start_of(Revision(revision)), false);
    rows.put(KEY, &key, &[]);
    rows.put(META, SCHEDULED_COMPACTION, &key);
    Ok(())
}
