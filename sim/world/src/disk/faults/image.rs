//! Images: copies of everything durable on a disk, to compare disks, and to put an old or an empty disk into a machine.
use std::{collections::BTreeMap, sync::Arc};

use detcd_disk::{Content, DurableFile};
use xxhash_rust::xxh3::Xxh3;

use crate::disk::{
    DiskEvent, SimDisk,
    state::{DiskState, Inode},
    tree::{Entry, FileId, Listing, Tree},
};

/// Everything durable on a disk. The data is shared copy-on-write between images and disks.
#[derive(Clone, Default)]
pub struct Image(Arc<Durable>);

#[derive(Default)]
struct Durable {
    entries: Listing,
    /// The files that have a name.
    files: BTreeMap<FileId, DurableFile>,
}

impl Image {
    pub(crate) fn new<'a>(tree: &Tree, content: impl Fn(FileId) -> &'a Content) -> Image {
        let entries = tree.listing();
        let named = entries.values().flat_map(BTreeMap::values).filter_map(|entry| match entry {
            Entry::File(file) => Some(*file),
            Entry::Dir(_) => None,
        });
        let files = named.map(|file| (file, content(file).durable().clone())).collect();
        Image(Arc::new(Durable { entries, files }))
    }

    /// A hash that is equal for two images if their directories, names and bytes are equal.
    pub fn digest(&self) -> u64 {
        self.digest_where(&|_| true)
    }

    /// Like `digest`, but ignores the bytes of a file if `counts` returns false for its name.
    pub fn digest_where(&self, counts: &dyn Fn(&str) -> bool) -> u64 {
        let mut hash = Xxh3::new();
        self.digest_dir(0, counts, &mut hash);
        hash.digest()
    }

    fn digest_dir(&self, dir: u64, counts: &dyn Fn(&str) -> bool, hash: &mut Xxh3) {
        for (name, entry) in self.0.entries.get(&dir).into_iter().flatten() {
            hash.update(&(name.len() as u64).to_le_bytes());
            hash.update(name.as_bytes());
            match entry {
                Entry::File(file) => {
                    hash.update(b"file");
                    if counts(name) {
                        self.0.files[file].digest(&mut |bytes| hash.update(bytes));
                    }
                }
                Entry::Dir(dir) => {
                    hash.update(b"dir");
                    self.digest_dir(*dir, counts, hash);
                    hash.update(b"end");
                }
            }
        }
    }
}

impl SimDisk {
    /// Everything that is durable now.
    pub fn image(&self) -> Image {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.image()
        })
    }

    /// Replaces the content of the disk by an image, as when a machine comes back with an old copy of its disk. Ends
    /// the process that runs on the machine.
    pub fn restore(&self, image: &Image) {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.restore(image);
        });
    }

    /// Replaces the disk by an empty one.
    pub fn wipe(&self) {
        self.restore(&Image::default());
    }
}

impl DiskState {
    fn image(&self) -> Image {
        Image::new(&self.tree, |file| self.content(file))
    }

    fn restore(&mut self, image: &Image) {
        self.end_process(|_| 0);
        self.crash.resolve();
        self.tree.restore(&image.0.entries);
        let file = |layer: &DurableFile| Inode { content: Content::new(layer.clone()), ..Inode::default() };
        self.files = image.0.files.iter().map(|(number, layer)| (*number, file(layer))).collect();
        self.update_paths();
        // File ids are never reused, so new ids must be higher than all ids in the image.
        self.last_file = self.last_file.max(self.files.last_key_value().map_or(0, |(file, _)| *file));
        self.stats.restores += 1;
        self.events.push(DiskEvent::Restored { digest: image.digest() });
    }
}
