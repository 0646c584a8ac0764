//! The files that a machine has in place of the host's: its home, its temporary directories, `/dev`, and its names and
//! users in `/etc`.
use std::{
    ffi::OsStr,
    fs, io,
    net::Ipv4Addr,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::Path,
    sync::{Arc, atomic::AtomicU64},
};

use detcd_disk::Sequence;

use super::{
    Disk,
    contents::Contents,
    inode::{Device, Directory, Inode, Kind, Source, Status},
    mounts::Mount,
};
use crate::{
    ASSERTIONS, Domains, HOME, HostFiles, Installation, Machine, Output,
    command::GUEST_ID,
    image::normalize,
    linux::{abi::Answer, clock::TimeFormat},
};

const ROOT_INODE: u64 = 2;
const NOBODY_ID: u32 = 65_534;
/// The directories that begin empty, and that all users may write.
const TEMPORARY: [&str; 5] = ["/tmp", "/var/tmp", "/dev/shm", "/run", "/run/lock"];
const DEVICES: [(&str, Device); 8] = [
    ("/dev/null", Device::Null),
    ("/dev/zero", Device::Zero),
    ("/dev/full", Device::Full),
    ("/dev/random", Device::Random),
    ("/dev/urandom", Device::Random),
    ("/dev/tty", Device::Terminal),
    ("/dev/ptmx", Device::Unknown),
    (ASSERTIONS, Device::Output(Output::Assertions)),
];
const LINKS: [(&str, &str); 4] = [
    ("/dev/fd", "/proc/self/fd"),
    ("/dev/stdin", "/proc/self/fd/0"),
    ("/dev/stdout", "/proc/self/fd/1"),
    ("/dev/stderr", "/proc/self/fd/2"),
];

/// The counters that machines must share, so that a volume can move from one to another.
#[derive(Clone)]
pub struct Volumes {
    pub(super) inodes: Arc<AtomicU64>,
    pub(super) sequence: Sequence,
}

impl Default for Volumes {
    fn default() -> Volumes {
        Volumes { inodes: Arc::new((ROOT_INODE + 1).into()), sequence: Sequence::default() }
    }
}

pub(super) fn is_in_memory(path: &Path) -> bool {
    Mount::of(path.as_os_str().as_bytes()).is_in_memory()
}

pub(super) fn directory(source: Source) -> Kind {
    Kind::Directory(Directory { source, ..Directory::default() }.into())
}

impl Disk {
    /// Creates a disk that adds each file that it takes from the host to `host_files`.
    ///
    /// # Errors
    /// Fails if one of the installation's files cannot be read.
    pub fn new(installation: &Installation, host_files: HostFiles) -> io::Result<Disk> {
        Disk::sharing(&Volumes::default(), installation, host_files)
    }

    /// Like [`Disk::new`], for a machine that can mount the volumes of other machines with the same `volumes`.
    ///
    /// # Errors
    /// Fails if one of the installation's files cannot be read.
    pub fn sharing(volumes: &Volumes, installation: &Installation, host_files: HostFiles) -> io::Result<Disk> {
        let (source, owner) = match installation.image {
            Some(_) => (Source::Image("/".into()), 0),
            None => (Source::Host("/".into()), installation.user.uid),
        };
        let installed = TimeFormat::Timespec.encode(installation.wall.as_nanos() as u64);
        let status = Status { links: 1, ..Status::new(libc::S_IFDIR | 0o755, owner, installed) };
        let disk = Disk {
            root: Inode::new(ROOT_INODE, directory(source), status),
            owner: installation.user.clone(),
            image: installation.image.clone(),
            directory: installation.directory.clone(),
            installed,
            seed: installation.seed,
            exposed: Arc::default(),
            host_files,
            inodes: volumes.inodes.clone(),
            used_bytes: Arc::default(),
            installation: Arc::new(installation.clone()),
            journal: Arc::default(),
            file_system: installation.file_system,
            sequence: volumes.sequence.clone(),
            commits: Arc::default(),
            binds: Arc::default(),
            attached: Arc::default(),
        };
        disk.commit_until(disk.sequence.now());
        disk.install_system();
        disk.install_files(|_| true).and(Ok(disk))
    }

    fn install_system(&self) {
        for path in [HOME, "/dev"] {
            self.install(path.as_ref(), directory(Source::None), libc::S_IFDIR | 0o755);
        }
        for path in TEMPORARY.into_iter().chain(["/machine/.temporary"]) {
            let source = if self.image.is_some() { Source::Image(path.into()) } else { Source::None };
            self.install(path.as_ref(), directory(source), libc::S_IFDIR | 0o1777).status.lock().uid = 0;
        }
        for path in ["/proc", "/sys"] {
            self.install(path.as_ref(), directory(Source::Generated { _parent: None }), libc::S_IFDIR | 0o555);
        }
        for (path, device) in DEVICES {
            self.install(path.as_ref(), Kind::Device(device), libc::S_IFCHR | 0o666);
        }
        for (path, target) in LINKS {
            self.install(path.as_ref(), Kind::Link { target: target.into(), file: None }, libc::S_IFLNK | 0o777);
        }
    }

    /// Installs those of the scenario's folders, files and texts whose paths on the machine are chosen.
    fn install_files(&self, is_chosen: fn(&Path) -> bool) -> io::Result<()> {
        let installation = &self.installation;
        installation.folders.iter().filter(|path| is_chosen(path)).for_each(|path| drop(self.directory_at(path)));
        let mounts = installation.mounts.iter().map(|(to, file)| (file, Some(to)));
        let copies = mounts.chain(installation.files.iter().map(|file| (file, None)));
        for (file, to) in copies.filter(|(_, to)| is_chosen(to.unwrap_or(&installation.directory))) {
            self.host_files.add(file);
            let copied = fs::canonicalize(file).and_then(|real| {
                let name = file.file_name().or(real.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
                self.copy(&real, to.unwrap_or(&installation.directory.join(name)))
            });
            copied.map_err(|error| io::Error::new(error.kind(), format!("cannot copy {}: {error}", file.display())))?;
        }
        for (path, text) in installation.texts.iter().filter(|(path, _)| is_chosen(path)) {
            let written = self.write_text(path, text);
            written.map_err(|_| io::Error::other(format!("cannot create {}", path.display())))?;
        }
        Ok(())
    }

    /// Writes the files in `/etc` that describe the machine, as a container's runtime does at each start.
    pub(in crate::linux) fn configure(&self, machine: &dyn Machine, name_server: Ipv4Addr) -> Answer<()> {
        let hosts: String = machine.hosts().iter().map(|(name, address)| format!("{address} {name}\n")).collect();
        let Domains { own_name, search } = machine.domains();
        let own = own_name.as_ref().map(|own| format!("{} {own} {}\n", machine.address(), machine.name()));
        let search = (!search.is_empty()).then(|| format!("search {}\noptions ndots:5\n", search.join(" ")));
        let files = [
            ("/etc/hosts", format!("127.0.0.1 localhost\n{}{hosts}", own.unwrap_or_default())),
            ("/etc/hostname", format!("{}\n", machine.name())),
            ("/etc/machine-id", format!("{:032x}\n", self.seed)),
            ("/etc/resolv.conf", format!("nameserver {name_server}\n{}", search.unwrap_or_default())),
        ];
        files.into_iter().try_for_each(|(path, text)| self.write_text(path.as_ref(), &text))?;
        if self.image.is_some() {
            return Ok(());
        }
        let [uid, gid] = if self.owner.uid == 0 { [GUEST_ID; 2] } else { [self.owner.uid, self.owner.gid] };
        let accounts = [
            ("/etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n".to_owned()),
            ("/etc/passwd", system_accounts("/etc/passwd") + &format!("guest:x:{uid}:{gid}::{HOME}:/bin/sh\n")),
            ("/etc/group", system_accounts("/etc/group") + &format!("guest:x:{gid}:\n")),
        ];
        Ok(accounts.into_iter().try_for_each(|(path, text)| self.write_text(path.as_ref(), &text))?)
    }

    fn write_text(&self, path: &Path, text: &str) -> io::Result<()> {
        let contents = Contents::empty(self, path.as_os_str().as_bytes())?;
        contents.write(0, text.as_bytes())?;
        contents.sync()?;
        self.install(path, Kind::Regular(contents), libc::S_IFREG | 0o644);
        Ok(())
    }

    /// Scans `text` for paths in the host's temporary directories, and makes them visible to the guest. For example,
    /// `--config=/run/app/a.yaml` exposes all of `/run/app`.
    pub(in crate::linux) fn expose(&self, text: &[u8]) {
        if self.image.is_some() {
            return;
        }
        let starts = (0..text.len()).filter(|at| *at == 0 || !text[at - 1].is_ascii_alphanumeric());
        for (start, temporary) in starts.flat_map(|start| TEMPORARY.map(|temporary| (start, temporary))) {
            let Some([b'/', rest @ ..]) = text[start..].strip_prefix(temporary.as_bytes()) else { continue };
            let rest = rest.split(|byte| *byte == b'/').next().unwrap_or_default();
            // A character such as a space or a colon may end the file name or be part of it, so try both readings.
            let ends =
                (1..=rest.len()).filter(|end| rest.get(*end).is_none_or(|byte| b" \t\n:,;'\")|&<>".contains(byte)));
            let parent = self.directory_at(temporary.as_ref());
            for name in ends.map(|end| &rest[..end]).filter(|name| !matches!(*name, b"." | b"..")) {
                let path = Path::new(temporary).join(OsStr::from_bytes(name));
                let is_new = self.exposed.lock().insert(path.clone());
                if is_new && matches!(self.find(&parent, name), Ok(None)) {
                    // The host need not have the file, because the guest may be about to create it.
                    let _ = self.import(&parent, &path);
                }
            }
        }
    }

    /// Removes the files that the guest has created in memory, because the machine has lost power.
    pub(super) fn clear_memory(&self) -> io::Result<()> {
        for path in TEMPORARY.into_iter().filter(|path| is_in_memory(path.as_ref())) {
            let directory = self.directory_at(path.as_ref());
            for name in self.candidates(&directory).unwrap_or_default() {
                let inner = Path::new(path).join(OsStr::from_bytes(&name));
                let is_of_host = self.exposed.lock().contains(&inner) && inner.exists();
                if !is_of_host && !TEMPORARY.iter().any(|kept| inner == Path::new(kept)) {
                    directory.set_entry(&name, None);
                    // A file of the image comes back.
                    directory.directory().into_iter().for_each(|mut it| drop(it.entries.remove(&name)));
                }
            }
        }
        self.install_files(is_in_memory)
    }

    /// Whether a program is expected to write the file at this path, which is not so for the files of the system.
    pub(in crate::linux) fn is_data(&self, path: &[u8]) -> bool {
        let path = Path::new(OsStr::from_bytes(path));
        let Installation { image, mounts, directory, .. } = &*self.installation;
        let is_of_system = ["/usr", "/lib", "/opt"].iter().any(|system| path.starts_with(system));
        let is_own = image.is_some() || !self.binds.is_empty() || path.starts_with(HOME) || path.starts_with(directory);
        (is_own && !is_of_system) || mounts.iter().any(|(to, _)| path.starts_with(to))
    }

    fn copy(&self, from: &Path, to: &Path) -> io::Result<()> {
        let metadata = fs::metadata(from)?;
        let real = fs::canonicalize(from)?;
        self.host_files.add(from);
        self.host_files.add(&real);
        // With an image, a run must not depend on the umask with which the project was checked out.
        let mode = metadata.mode() & if self.image.is_some() { !0o022 } else { !0 };
        if metadata.is_file() {
            let contents = Contents::of_host(self, real);
            contents.real()?;
            self.install(to, Kind::Regular(contents), mode);
            return Ok(());
        }
        self.install(to, directory(Source::None), mode);
        let mut names = fs::read_dir(from)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
        names.sort();
        names.iter().try_for_each(|name| self.copy(&from.join(name), &to.join(name)))
    }

    fn install(&self, path: &Path, kind: Kind, mode: u32) -> Arc<Inode> {
        let parent = self.directory_at(path.parent().expect("the root is never installed"));
        self.install_in(&parent, path.file_name().unwrap_or_default(), kind, mode)
    }

    fn install_in(&self, parent: &Arc<Inode>, name: &OsStr, kind: Kind, mode: u32) -> Arc<Inode> {
        let status = Status { gid: self.owner.gid, ..Status::new(mode, self.owner.uid, self.installed) };
        let inode = self.add_inode(kind, status);
        parent.set_entry(name.as_bytes(), Some(inode.clone()));
        inode
    }

    /// Returns the directory with this absolute path, and creates it if there is none.
    pub(in crate::linux) fn directory_at(&self, path: &Path) -> Arc<Inode> {
        const LINKS_MAX: u32 = 8;
        self.directory_behind_links(path, LINKS_MAX)
    }

    fn directory_behind_links(&self, path: &Path, links: u32) -> Arc<Inode> {
        let Some((parent, name)) = path.parent().zip(path.file_name()) else { return self.root.clone() };
        let parent = self.directory_behind_links(parent, links);
        let found = self.find(&parent, name.as_bytes()).ok().flatten();
        if let Some(Kind::Link { target, .. }) = found.as_ref().map(|inode| &inode.kind).filter(|_| links > 0) {
            let target = Path::new(OsStr::from_bytes(&parent.path())).join(OsStr::from_bytes(target));
            return self.directory_behind_links(&normalize(&target), links - 1);
        }
        let create = || self.install_in(&parent, name, directory(Source::None), libc::S_IFDIR | 0o755);
        found.filter(|inode| inode.is_directory()).unwrap_or_else(create)
    }
}

/// Returns the lines of the host's `passwd(5)` or `group(5)` that belong to the system and its packages.
fn system_accounts(path: &str) -> String {
    let id = |line: &str| line.split(':').nth(2)?.parse::<u32>().ok();
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().filter(|line| matches!(id(line), Some(..GUEST_ID | NOBODY_ID))).flat_map(|line| [line, "\n"]).collect()
}
