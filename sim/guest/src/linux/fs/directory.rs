//! Finds, adds and removes the names in a directory. A file of the host gets its inode when it is first looked up.
use std::{
    ffi::OsStr,
    fs, io, iter,
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        fs::MetadataExt,
    },
    path::Path,
    sync::{Arc, Weak},
};

use super::{
    Disk,
    contents::Contents,
    inode::{Credentials, Device, EXECUTE, Inode, Kind, Source, Status, WRITE},
    layout::{directory, is_in_memory},
};
use crate::{
    HOME,
    image::NodeKind,
    linux::abi::{Answer, Errno, ensure},
};

/// A name in a directory, and the file that has this name, if any.
#[derive(Clone)]
pub struct Entry {
    pub directory: Arc<Inode>,
    pub name: Vec<u8>,
    pub inode: Option<Arc<Inode>>,
    /// Whether the path ended with a slash, so that it can only name a directory.
    pub has_slash: bool,
}

/// Appends a name to the absolute path of a directory.
pub fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    [directory.strip_suffix(b"/").unwrap_or(directory), b"/", name].concat()
}

/// Converts an absolute path to the form of [`DiskOp::path`](crate::DiskOp::path). Returns `None` if the path does not
/// lead to the disk.
pub fn disk_path(path: &[u8]) -> Option<String> {
    let path = Path::new(OsStr::from_bytes(path));
    let relative = path.strip_prefix(HOME).ok().filter(|rest| !rest.as_os_str().is_empty());
    (!is_in_memory(path)).then(|| relative.unwrap_or(path).to_string_lossy().into_owned())
}

impl Entry {
    pub fn existing(&self) -> Answer<Arc<Inode>> {
        let inode = self.inode.clone().ok_or(Errno(libc::ENOENT))?;
        ensure(!self.has_slash || inode.is_directory(), libc::ENOTDIR).and(Ok(inode))
    }

    pub fn path(&self) -> Vec<u8> {
        match &self.inode {
            Some(inode) if inode.is_directory() => inode.path(),
            _ => join(&self.directory.path(), &self.name),
        }
    }

    /// Returns whether the name is `.` or `..`, or the path was `/`.
    pub fn is_dots(&self) -> bool {
        matches!(&self.name[..], b"." | b"..")
    }

    /// Fails unless this user may create, replace or remove the entry.
    pub fn may_be_changed_by(&self, user: &Credentials) -> Answer<()> {
        ensure(!self.directory.is_generated(), libc::EACCES)?;
        ensure(self.directory.status().links > 0, libc::ENOENT)?;
        user.may(WRITE | EXECUTE, &self.directory)?;
        let is_sticky = self.directory.status().mode & libc::S_ISVTX != 0 && !user.owns(&self.directory);
        ensure(!is_sticky || self.inode.as_ref().is_none_or(|inode| user.owns(inode)), libc::EPERM)
    }

    /// Returns the entry's path for the simulator. See [`disk_path`].
    pub fn disk_path(&self) -> Option<String> {
        disk_path(&join(&self.directory.path(), &self.name))
    }
}

impl Inode {
    /// Returns the directory and the name by which the current container knows this file.
    pub(super) fn place(&self) -> Option<(Weak<Inode>, Vec<u8>)> {
        let mounted = self.mount_point.lock().as_ref().map(|mount_point| mount_point.place.clone());
        mounted.or_else(|| self.places.lock().first().cloned())
    }

    /// Returns this file and each directory above it.
    pub fn ancestors(self: &Arc<Self>) -> impl Iterator<Item = Arc<Inode>> + use<> {
        iter::successors(Some(self.clone()), |inode| inode.place()?.0.upgrade())
    }

    /// Returns the absolute path that this file has, or had last.
    pub fn path(self: &Arc<Self>) -> Vec<u8> {
        let name = |inode: Arc<Inode>| inode.place().map(|(_, name)| name).unwrap_or_default();
        let names: Vec<_> = self.ancestors().map(name).collect();
        names.iter().rev().fold(Vec::new(), |path, name| join(&path, name))
    }

    /// Returns the file's path for the simulator, if the guest has its own copy of the file and has given it a name.
    /// See [`disk_path`].
    pub fn disk_path(self: &Arc<Self>) -> Option<String> {
        let is_own = self.contents().map_or(self.is_directory(), Contents::is_own);
        if is_own && self.status().links > 0 { disk_path(&self.path()) } else { None }
    }

    pub fn is_generated(&self) -> bool {
        self.directory().is_ok_and(|directory| matches!(directory.source, Source::Generated { .. }))
    }

    pub(super) fn set_entry(self: &Arc<Self>, name: &[u8], inode: Option<Arc<Inode>>) {
        if let Some(inode) = &inode {
            inode.attach(self, name);
        }
        let mut directory = self.directory().expect("only directories have entries");
        let before = match (&inode, &directory.source) {
            (None, Source::None) => directory.entries.remove(name),
            _ => directory.entries.insert(name.to_vec(), inode),
        };
        if let Some(Some(before)) = before {
            before.detach(self, name);
        }
    }

    /// Increments the link count, and records the file's new place.
    pub(super) fn attach(&self, parent: &Arc<Inode>, name: &[u8]) {
        let mut places = self.places.lock();
        places.truncate(self.status().links as usize);
        places.push((Arc::downgrade(parent), name.to_vec()));
        self.status.lock().links += 1;
    }

    fn detach(&self, parent: &Arc<Inode>, name: &[u8]) {
        self.status.lock().links -= 1;
        let mut places = self.places.lock();
        let place = places.iter().position(|(other, own)| other.as_ptr() == Arc::as_ptr(parent) && own == name);
        if let Some(place) = place.filter(|_| places.len() > 1) {
            places.remove(place);
        }
    }
}

impl Disk {
    pub(super) fn find(&self, parent: &Arc<Inode>, name: &[u8]) -> Answer<Option<Arc<Inode>>> {
        if let Some(volume) = self.mounted_at(parent, name) {
            return Ok(Some(volume));
        }
        let directory = parent.directory()?;
        let path = match (directory.entries.get(name), &directory.source) {
            (None, Source::Host(path)) => path.join(OsStr::from_bytes(name)),
            (None, Source::Image(path)) => {
                let path = path.join(OsStr::from_bytes(name));
                drop(directory);
                return Ok(self.import_from_image(parent, &path));
            }
            (known, _) => return Ok(known.cloned().flatten()),
        };
        drop(directory);
        match self.import(parent, &path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.host_files.add(&path);
                Ok(None)
            }
            inode => Ok(Some(inode?)),
        }
    }

    fn import_from_image(&self, parent: &Arc<Inode>, path: &Path) -> Option<Arc<Inode>> {
        let image = self.image.as_ref()?;
        let node = image.node(path)?;
        let (kind, file_type) = match &node.kind {
            NodeKind::File(number) => (Kind::Regular(Contents::of_host(self, image.blob(*number))), libc::S_IFREG),
            NodeKind::Directory => (directory(Source::Image(path.into())), libc::S_IFDIR),
            NodeKind::Link(target) => (Kind::Link { target: target.clone(), file: None }, libc::S_IFLNK),
        };
        let status = Status::new(file_type | node.permissions, node.uid, [node.modified_s, 0]);
        let inode = self.add_inode(kind, Status { gid: node.gid, ..status });
        parent.set_entry(path.file_name()?.as_bytes(), Some(inode.clone()));
        Some(inode)
    }

    /// Makes a file of the host an entry of this directory.
    pub(super) fn import(&self, parent: &Arc<Inode>, path: &Path) -> io::Result<Arc<Inode>> {
        let metadata = fs::symlink_metadata(path)?;
        if metadata.is_file() || metadata.is_symlink() {
            self.host_files.add(path);
        }
        let kind = match metadata.mode() & libc::S_IFMT {
            libc::S_IFREG => Kind::Regular(Contents::of_host(self, path.to_owned())),
            libc::S_IFDIR => directory(Source::Host(path.into())),
            libc::S_IFLNK => Kind::Link { target: fs::read_link(path)?.into_os_string().into_vec(), file: None },
            libc::S_IFIFO | libc::S_IFSOCK => Kind::Object,
            _ => Kind::Device(Device::Unknown),
        };
        // A regular file keeps its time, because Python and Java compare it with the time in their caches.
        let time = if metadata.is_file() { [metadata.mtime(), metadata.mtime_nsec()] } else { self.installed };
        let inode = self.add_inode(kind, Status::new(metadata.mode(), self.owner.uid, time));
        parent.set_entry(path.file_name().unwrap_or_default().as_bytes(), Some(inode.clone()));
        if metadata.is_symlink()
            && let Ok(target) = fs::canonicalize(path)
        {
            self.expose(target.as_os_str().as_bytes());
        }
        Ok(inode)
    }

    /// Returns the names to look up when listing a directory. They include names that the guest has removed.
    pub(super) fn candidates(&self, directory: &Inode) -> Answer<Vec<Vec<u8>>> {
        let mounted = self.binds.iter().filter(|bind| bind.directory.number == directory.number);
        let directory = directory.directory()?;
        let mut names: Vec<_> = directory.entries.keys().chain(mounted.map(|bind| &bind.name)).cloned().collect();
        if let Source::Host(path) = &directory.source {
            for entry in fs::read_dir(path)? {
                names.push(entry?.file_name().into_vec());
            }
        }
        if let Some((image, Source::Image(path))) = self.image.as_ref().zip(Some(&directory.source)) {
            names.extend(image.children(path).filter_map(|path| Some(path.file_name()?.as_bytes().to_vec())));
        }
        Ok(names)
    }
}
