//! `defrag` and `migrate`: replace the `db` of a stopped member. etcd's counterparts are `defrag_command.go` and
//! `migrate_command.go` in `etcdutl/etcdutl`.
use std::{
    fs::{self, File, TryLockError},
    os::unix::fs::{FileExt, MetadataExt, chown},
    path::{Path, PathBuf},
};

use detcd_core::{
    format::bbolt::{TRANSACTION, Totals},
    state_machine::{
        backend::{CLUSTER, CLUSTER_VERSION, CONF_STATE, META, STORAGE_VERSION, STORAGE_VERSIONED, TERM},
        version::MinorVersion,
    },
};

use super::{backend::Backend, rows::Rows};
use crate::{
    command::{Args, Command, Flag, command, switch, text},
    error::{Error, Result, warn},
    files, go,
};

const OLDEST: MinorVersion = MinorVersion { major: 3, minor: 5 };
/// The newest version that a directory can be migrated from. Migrating to it is not supported, because etcd 3.7
/// upgrades a directory by itself.
const NEWEST: MinorVersion = MinorVersion { major: 3, minor: 7 };

/// An upper bound on the size of bbolt's two meta pages, assuming the largest page size of 64 KiB.
const META_PAGES_BYTES_MAX: u64 = 2 << 16;

const DATA_DIR: Flag = text("data-dir", "", "directory of a stopped member");

pub const DEFRAG: Command =
    command("defrag", "--data-dir=DIR", "remove the unused space from the files of a stopped member", defragment)
        .with(&[DATA_DIR]);

pub const MIGRATE: Command = command(
    "migrate",
    "--data-dir=DIR --target-version=X.Y",
    "convert the files of a stopped member for another version of etcd",
    migrate,
)
.with(&[
    DATA_DIR,
    text("target-version", "", "3.5 or 3.6").choices(&["3.5", "3.6"]),
    switch("force", "set the target version even if this tool does not know it"),
]);

/// The `db` of a stopped member. Until this value is dropped, its locks keep the member from starting.
struct Stopped {
    backend: Backend,
    rows: Rows,
    totals: Totals,
    /// The old `db`, held with the same lock that etcd and detcd take.
    old: File,
    /// The lock on the directory, which detcd also takes.
    _directory: File,
}

pub fn defragment(args: &Args) -> Result<()> {
    let dir = required(args, "data-dir")?;
    let run = || {
        let member = Stopped::open(&dir)?;
        // A file that detcd wrote has no unused space, so only etcd's files are rewritten.
        if member.totals.transaction != TRANSACTION {
            member.replace()?;
        }
        let size =
            member.backend.path.metadata().map_err(|error| Error::file("stat", &member.backend.path, &error))?.len();
        warn(format_args!("finished defragmenting directory {}: its db has {}", dir.display(), go::size(size)));
        Ok(())
    };
    run().map_err(|error: Error| error.within(&format!("Failed to defragment etcd data[{}]", dir.display())))
}

fn migrate(args: &Args) -> Result<()> {
    let dir = required(args, "data-dir")?;
    let target = target_version(&required(args, "target-version")?.to_string_lossy())?;
    let mut member = Stopped::open(&dir)?;
    let current = storage_version(&member.rows)?;
    let report =
        |what: &str| warn(format_args!("{what}\t{{\"storage-version\": \"{}.{}\"}}", target.major, target.minor));
    if current == target {
        report("storage version up-to-date");
        return Ok(());
    }
    let is_forced = match check_migration(current, target) {
        Err(error) if !args.switch("force") => return Err(error),
        checked => checked.is_err(),
    };
    if member.totals.transaction == TRANSACTION && !member.backend.has_checksum(&member.totals)? {
        let error = Error::failed(format!("{} has its checksum in another file", member.backend.path.display()));
        return Err(
            error.advise("an earlier release of detcd wrote it; start and stop this release on the directory first")
        );
    }
    if target < STORAGE_VERSIONED {
        member.rows.bucket(META).remove(STORAGE_VERSION);
    } else {
        member.rows.put(META, STORAGE_VERSION, target.to_string().as_bytes());
    }
    member.replace()?;
    report(if is_forced { "forcefully set storage version" } else { "updated storage version" });
    let of_cluster =
        member.rows.get(CLUSTER, CLUSTER_VERSION).and_then(|value| str::from_utf8(value).ok()?.parse().ok());
    if let Some(version) = of_cluster.filter(|version: &MinorVersion| *version > target) {
        warn(format_args!(
            "{}: the cluster version is still {version}, which an older etcd refuses; lower it with `etcdctl downgrade enable`",
            args.program
        ));
    }
    Ok(())
}

fn required(args: &Args, name: &str) -> Result<PathBuf> {
    args.file(name).ok_or_else(|| Error::failed(format!("required flag(s) {name:?} not set")))
}

fn target_version(text: &str) -> Result<MinorVersion> {
    let [major, minor] = text.split('.').collect::<Vec<_>>()[..] else {
        return Err(Error::bad_arguments(format!(r#"wrong target version format, expected "X.Y", got {text:?}"#)));
    };
    let number = |text| {
        go::parse_int(text, 10).map_err(|why| Error::bad_arguments(format!("failed to parse target version: {why}")))
    };
    let version = MinorVersion { major: number(major)?.max(0) as u64, minor: number(minor)?.max(0) as u64 };
    if version < OLDEST {
        return Err(Error::bad_arguments(format!(r#"target version {text:?} not supported. Minimal "3.5""#)));
    }
    Ok(version)
}

fn storage_version(rows: &Rows) -> Result<MinorVersion> {
    if let Some(value) = rows.get(META, STORAGE_VERSION) {
        let version = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
        return version.ok_or_else(|| Error::failed(format!("the storage version {} is not valid", go::quote(value))));
    }
    // Require the rows for the configuration and the term. A file from etcd 3.4 has neither.
    for (key, name) in [(CONF_STATE, "confstate"), (TERM, "term")] {
        if rows.get(META, key).is_none() {
            return Err(Error::failed(format!("missing {name} information"))
                .advise("let etcd 3.5 or detcd run on the directory first"));
        }
    }
    Ok(OLDEST)
}

/// Fails if the migration is not supported. The files of the supported versions differ only in the row with the storage
/// version.
fn check_migration(current: MinorVersion, target: MinorVersion) -> Result<()> {
    if target >= NEWEST || current > NEWEST {
        let error = Error::failed(format!(
            "cannot create migration plan: version \"{}\" is not supported",
            current.max(target)
        ));
        return Err(error.advise("a newer etcd upgrades the directory by itself; use its own etcdutl to come back"));
    }
    Ok(())
}

impl Stopped {
    fn open(dir: &Path) -> Result<Stopped> {
        let snap_dir = dir.join("member/snap");
        let path = snap_dir.join("db");
        path.metadata().map_err(|error| {
            Error::file("stat", &path, &error).advise(if snap_dir.is_dir() {
                "a new member of detcd writes this file when it stops cleanly"
            } else {
                "--data-dir is the directory that has member/snap/db"
            })
        })?;
        let _directory = lock(&snap_dir)?;
        let old = lock(&path)?;
        let backend = Backend::open(&path)?;
        let (rows, totals) = Rows::load(&backend)?;
        Ok(Stopped { backend, rows, totals, old, _directory })
    }

    /// Replaces `db` by a new file. The new file gets the owner of the old one, because root may run this command for a
    /// member that runs as another user.
    fn replace(&self) -> Result<()> {
        let path = &self.backend.path;
        let temporary = files::with_suffix(path, ".tmp");
        let adopt = || {
            let old = path.metadata()?;
            chown(&temporary, Some(old.uid()), Some(old.gid()))?;
            fs::set_permissions(&temporary, old.permissions())
        };
        let write = || {
            self.rows.write(files::create_temporary(&temporary)?, &temporary)?;
            adopt().map_err(|error| Error::file("chown", &temporary, &error))?;
            files::rename(&temporary, path)
        };
        write().inspect_err(|_| drop(fs::remove_file(&temporary)))?;
        self.spoil_old_file().map_err(|error| Error::file("write the old", path, &error))
    }

    /// Overwrites the meta pages of the old, replaced `db`. An etcd that started in the meantime has the old file open
    /// and is waiting for its lock. It would go on to run on this deleted file, and lose its data. With the meta pages
    /// destroyed it fails instead, and its next start opens the new file.
    fn spoil_old_file(&self) -> std::io::Result<()> {
        let metadata = self.old.metadata()?;
        // Leave the file alone if it still has a name, because a backup may be a hard link to it.
        if metadata.nlink() > 0 {
            return Ok(());
        }
        self.old.write_all_at(&vec![0xff; metadata.len().min(META_PAGES_BYTES_MAX) as usize], 0)
    }
}

fn lock(path: &Path) -> Result<File> {
    // Network file systems lock only files that are open for writing.
    let file = File::options()
        .read(true)
        .write(!path.is_dir())
        .open(path)
        .map_err(|error| Error::file("open", path, &error))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            let advice = "stop the member first; for a running one there are `etcdctl defrag` and `etcdctl downgrade`";
            Err(Error::failed(format!("{} is in use", path.display())).advise(advice))
        }
        // Go on without a lock if locking fails for another reason, because the file system may not support locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}
