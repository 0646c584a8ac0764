//! Volumes, which are trees of files that outlive their machine, and the views that containers have of them.
//!
//! Each container has a [`Disk`] with a root and mounts of its own. All disks of one machine share their journal.
use std::{
    collections::BTreeMap,
    io, mem,
    os::unix::ffi::OsStrExt,
    path::{Component, Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use super::{
    Contents, Disk, Entry, Inode, Kind, Status,
    inode::{MountPoint, Source},
    layout::{Volumes, directory, is_in_memory},
};
use crate::{Installation, ProjectedFile, Projection, image::normalize, linux::clock::TimeFormat};

/// The link that leads to the current files of a projected volume.
const DATA: &[u8] = b"..data";

/// A directory or a file that containers can mount. Clones refer to the same files.
#[derive(Clone)]
pub struct Volume(Arc<Inode>);

/// A volume that covers a name in a container's directory.
#[derive(Clone)]
pub(super) struct Bind {
    pub directory: Arc<Inode>,
    pub name: Vec<u8>,
    pub volume: Arc<Inode>,
}

/// What the disks of one machine know of its volumes.
#[derive(Default)]
pub(super) struct Attached {
    /// The volumes that its containers have mounted, by their inode numbers.
    pub volumes: BTreeMap<u64, Arc<Inode>>,
    events: Vec<OutsideEvent>,
}

/// An event of `inotify(7)` that no process of the machine has caused.
pub struct OutsideEvent {
    pub inode: u64,
    pub mask: u32,
    pub name: &'static [u8],
}

impl Disk {
    /// Creates the disk of a container on this disk's machine.
    ///
    /// # Errors
    /// Fails if one of the installation's files cannot be read.
    pub fn of_container(&self, installation: &Installation, mut mounts: Vec<(PathBuf, Volume)>) -> io::Result<Disk> {
        let volumes = Volumes { inodes: self.inodes.clone(), sequence: self.sequence.clone() };
        let mut disk = Disk {
            used_bytes: self.used_bytes.clone(),
            journal: self.journal.clone(),
            commits: self.commits.clone(),
            attached: self.attached.clone(),
            ..Disk::sharing(&volumes, installation, self.host_files.clone())?
        };
        // One mount may lie inside another.
        mounts.sort_by_key(|(path, _)| path.components().count());
        for (path, Volume(volume)) in mounts {
            let path = normalize(&Path::new("/").join(path));
            let place = match volume.is_directory() {
                true => disk.directory_at(&path).place().and_then(|(parent, name)| Some((parent.upgrade()?, name))),
                false => {
                    path.parent().zip(path.file_name()).map(|it| (disk.directory_at(it.0), it.1.as_bytes().into()))
                }
            };
            let (directory, name) = place.ok_or_else(|| io::Error::other("a volume cannot be mounted at /"))?;
            disk.attached.lock().volumes.insert(volume.number, volume.clone());
            disk.binds = disk.binds.iter().cloned().chain([Bind { directory, name, volume }]).collect();
            disk.enter();
        }
        Ok(disk)
    }

    /// Gives the volumes the paths that they have in this disk's container. Call this before its processes run.
    pub(in crate::linux) fn enter(&self) {
        for volume in self.attached.lock().volumes.values() {
            let is_own = |inode: &Arc<Inode>| self.binds.iter().any(|bind| bind.volume.number == inode.number);
            let parent = |inode: &Arc<Inode>| inode.places.lock().first()?.0.upgrade();
            if std::iter::successors(Some(volume.clone()), parent).any(|inode| is_own(&inode)) {
                volume.mount_point.lock().take();
            }
        }
        for Bind { directory, name, volume } in self.binds.iter() {
            // A volume with two paths gets the first one at which its files count as being on the disk.
            let path = || PathBuf::from(std::ffi::OsStr::from_bytes(&volume.path()));
            let has_place = volume.mount_point.lock().is_some();
            let is_inside = directory.ancestors().any(|above| above.number == volume.number);
            if !is_inside && (!has_place || is_in_memory(&path())) {
                let place = (Arc::downgrade(directory), name.clone());
                *volume.mount_point.lock() = Some(MountPoint { place, _root: self.root.clone() });
            }
        }
    }

    /// Returns the volume that covers this name.
    pub(super) fn mounted_at(&self, directory: &Inode, name: &[u8]) -> Option<Arc<Inode>> {
        let bind = self.binds.iter().rfind(|bind| bind.directory.number == directory.number && bind.name == name)?;
        Some(bind.volume.clone())
    }

    pub(in crate::linux) fn is_mount_point(&self, entry: &Entry) -> bool {
        self.mounted_at(&entry.directory, &entry.name).is_some()
    }

    /// Creates an empty directory that belongs to root and to this group, and that all users may write.
    pub fn new_volume(&self, gid: u32) -> Volume {
        let status = Status { gid, links: 1, ..Status::new(libc::S_IFDIR | 0o777, 0, self.installed) };
        Volume(self.add_inode(directory(Source::None), status))
    }

    /// Returns the file at a relative path of a volume. Creates a directory there if there is none.
    ///
    /// # Errors
    /// Fails if the path leaves the volume, or leads through a regular file.
    pub fn part_of(&self, Volume(root): &Volume, path: &Path) -> io::Result<Volume> {
        let start = self.current_files(root).filter(|_| path.file_name().is_some());
        self.descend(start.as_ref().unwrap_or(root), path).map(Volume)
    }

    fn descend(&self, start: &Arc<Inode>, path: &Path) -> io::Result<Arc<Inode>> {
        let invalid = || io::Error::other(format!("{} is no path inside the volume", path.display()));
        path.components().filter(|part| *part != Component::CurDir).try_fold(start.clone(), |parent, part| {
            let Component::Normal(name) = part else { return Err(invalid()) };
            Ok(self.find(&parent, name.as_bytes()).map_err(|_| invalid())?.unwrap_or_else(|| {
                let inode = self.add_inode(directory(Source::None), Status { links: 0, ..parent.status() });
                parent.set_entry(name.as_bytes(), Some(inode.clone()));
                inode
            }))
        })
    }

    /// Returns the directory with the files of a projected volume.
    fn current_files(&self, root: &Arc<Inode>) -> Option<Arc<Inode>> {
        let link = self.find(root, DATA).ok()??;
        let Kind::Link { target, .. } = &link.kind else { return None };
        self.find(root, target).ok()?
    }

    /// Replaces all files of a volume at once, with the links that the kubelet's `AtomicWriter` makes.
    ///
    /// # Errors
    /// Fails if a path leaves the volume, or if the host has no memory for the files.
    pub fn project(&self, Volume(root): &Volume, files: &Projection, wall: Duration) -> io::Result<()> {
        let time = TimeFormat::Timespec.encode(wall.as_nanos() as u64);
        let add = |kind, mode| self.add_inode(kind, Status { gid: root.status().gid, ..Status::new(mode, 0, time) });
        let link = |target: Vec<u8>| Some(add(Kind::Link { target, file: None }, libc::S_IFLNK | 0o777));
        let mut events = vec![OutsideEvent { inode: root.number, mask: libc::IN_MOVED_TO, name: DATA }];
        let mut removed = Vec::from_iter(self.current_files(root));
        while let Some(inode) = removed.pop() {
            removed.extend(inode.directory().iter().flat_map(|it| it.entries.values().flatten().cloned()));
            let masks = [libc::IN_ATTRIB, libc::IN_DELETE_SELF];
            events.extend(masks.map(|mask| OutsideEvent { inode: inode.number, mask, name: b"" }));
        }
        self.candidates(root).into_iter().flatten().for_each(|name| root.set_entry(&name, None));
        let folder = add(directory(Source::None), libc::S_IFDIR | 0o755);
        let folder_name = format!("..{}", folder.number).into_bytes();
        root.set_entry(&folder_name, Some(folder.clone()));
        root.set_entry(DATA, link(folder_name));
        for (path, ProjectedFile { bytes, permissions }) in files {
            let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
            let parent = Some(self.descend(&folder, parent)?).filter(|parent| parent.is_directory());
            let contents = Contents::empty(self, name.as_bytes())?;
            contents.write(0, bytes).and_then(|()| contents.sync())?;
            let file = add(Kind::Regular(contents), libc::S_IFREG | permissions & 0o777);
            parent.ok_or(io::ErrorKind::NotADirectory)?.set_entry(name.as_bytes(), Some(file));
        }
        for name in self.candidates(&folder).into_iter().flatten() {
            root.set_entry(&name, link([DATA, b"/", &name].concat()));
        }
        self.attached.lock().events.extend(events);
        Ok(())
    }

    pub(in crate::linux) fn take_outside_events(&self) -> Vec<OutsideEvent> {
        mem::take(&mut self.attached.lock().events)
    }
}
