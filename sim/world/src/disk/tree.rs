//! Directory entries: the names of files, and which of them are durable. A [`Journal`] decides what a sync and a power
//! loss do to the others.
//!
//! Invariant: `live` is `durable` with all pending changes applied, in order.
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Component, Path},
};

use detcd_disk::{DirId, Journal, Scope};

use crate::seed::Rng;

pub type FileId = u64;
const ROOT: DirId = 0;
/// Identifies an entry: its directory, and its name in it.
type EntryKey = (DirId, String);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entry {
    File(FileId),
    Dir(DirId),
}

#[derive(Clone, Default)]
struct Dir {
    live: BTreeMap<String, Entry>,
    durable: BTreeMap<String, Entry>,
}

/// A change of entries. A create has only `link`, a remove has only `unlink`, and a rename has both.
#[derive(Clone)]
struct Change {
    unlink: Option<EntryKey>,
    link: Option<(EntryKey, Entry)>,
}

/// The entries of each directory.
pub type Listing = BTreeMap<DirId, BTreeMap<String, Entry>>;

impl Change {
    fn keys_touched(&self) -> impl Iterator<Item = &EntryKey> {
        self.unlink.iter().chain(self.link.iter().map(|(key, _)| key))
    }
}

#[derive(Clone)]
pub struct Tree {
    dirs: BTreeMap<DirId, Dir>,
    journal: Journal<Change>,
    last_dir: DirId,
}

impl Tree {
    pub fn new() -> Tree {
        Tree { dirs: BTreeMap::from([(ROOT, Dir::default())]), journal: Journal::default(), last_dir: ROOT }
    }

    /// Everything that is durable.
    pub fn listing(&self) -> Listing {
        let (mut listing, mut next) = (Listing::new(), vec![ROOT]);
        while let Some(dir) = next.pop() {
            let entries = self.dirs[&dir].durable.clone();
            next.extend(entries.values().filter_map(|entry| match entry {
                Entry::Dir(dir) => Some(*dir),
                Entry::File(_) => None,
            }));
            listing.insert(dir, entries);
        }
        listing
    }

    /// Replaces all directories by those of `listing`. They are durable.
    pub fn restore(&mut self, listing: &Listing) {
        self.journal = Journal::default();
        let dir = |entries: &BTreeMap<String, Entry>| Dir { live: entries.clone(), durable: entries.clone() };
        self.dirs = listing.iter().map(|(id, entries)| (*id, dir(entries))).collect();
        self.dirs.entry(ROOT).or_default();
        // Directory ids are never reused, so new ids must be higher than all ids in the listing.
        self.last_dir = self.last_dir.max(*self.dirs.last_key_value().expect("the root always exists").0);
    }

    /// Returns the current path and the id of every file, ordered by name.
    pub fn walk(&self) -> Vec<(String, FileId)> {
        let mut found = Vec::new();
        self.walk_from(ROOT, "", &mut |path, entry| {
            if let Entry::File(file) = entry {
                found.push((path, file));
            }
        });
        found
    }

    fn walk_from(&self, dir: DirId, path: &str, visit: &mut impl FnMut(String, Entry)) {
        for (name, entry) in &self.dirs[&dir].live {
            let path = format!("{path}/{name}");
            visit(path.clone(), *entry);
            if let Entry::Dir(dir) = entry {
                self.walk_from(*dir, &path, visit);
            }
        }
    }

    pub fn has_pending(&self) -> bool {
        self.journal.pending().len() > 0
    }

    /// Returns `(removed path, added path)` for each pending change, oldest first.
    pub fn pending(&self) -> Vec<(Option<String>, Option<String>)> {
        let mut paths = BTreeMap::from([(ROOT, String::new())]);
        self.walk_from(ROOT, "", &mut |path, entry| {
            if let Entry::Dir(dir) = entry {
                paths.insert(dir, path);
            }
        });
        // A directory that was replaced by a rename has no path.
        let path = |(dir, name): &EntryKey| format!("{}/{name}", paths.get(dir).map_or("?", |path| path));
        let change = |change: &Change| (change.unlink.as_ref().map(path), change.link.as_ref().map(|(at, _)| path(at)));
        self.journal.pending().map(change).collect()
    }

    pub fn create_dir_all(&mut self, path: &Path) -> io::Result<()> {
        let mut dir = ROOT;
        for name in names(path)? {
            dir = match self.dirs[&dir].live.get(name) {
                Some(Entry::Dir(inner)) => *inner,
                Some(Entry::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
                None => {
                    self.last_dir += 1;
                    self.dirs.insert(self.last_dir, Dir::default());
                    self.change(None, Some(((dir, name.into()), Entry::Dir(self.last_dir))));
                    self.last_dir
                }
            };
        }
        Ok(())
    }

    pub fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        Ok(self.dirs[&self.dir(path)?].live.keys().cloned().collect())
    }

    pub fn file(&self, path: &Path) -> io::Result<FileId> {
        match self.entry(path)?.1 {
            Entry::File(file) => Ok(file),
            Entry::Dir(_) => Err(io::ErrorKind::IsADirectory.into()),
        }
    }

    /// Adds an entry for a new file.
    pub fn create(&mut self, path: &Path, file: FileId) -> io::Result<()> {
        let key = self.key(path)?;
        if self.dirs[&key.0].live.contains_key(&key.1) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.change(None, Some((key, Entry::File(file))));
        Ok(())
    }

    /// Renames an entry. Returns the renamed file, or `None` if it was a directory.
    pub fn rename(&mut self, from: &Path, to: &Path) -> io::Result<Option<FileId>> {
        let (source, entry) = self.entry(from)?;
        let target = self.key(to)?;
        let replaced = self.dirs[&target.0].live.get(&target.1).copied();
        match (entry, replaced) {
            (_, Some(same)) if same == entry => return Ok(None),
            (_, None) | (Entry::File(_), Some(Entry::File(_))) => {}
            (Entry::File(_), Some(Entry::Dir(_))) => return Err(io::ErrorKind::IsADirectory.into()),
            (Entry::Dir(_), Some(Entry::File(_))) => return Err(io::ErrorKind::NotADirectory.into()),
            (Entry::Dir(_), Some(Entry::Dir(dir))) if self.dirs[&dir].live.is_empty() => {}
            (Entry::Dir(_), Some(Entry::Dir(_))) => return Err(io::ErrorKind::DirectoryNotEmpty.into()),
        }
        let above = to.ancestors().skip(1).filter(|_| source.0 != target.0);
        let destination = above.filter_map(|path| self.dir(path).ok()).collect();
        self.change_into(Some(source), Some((target, entry)), destination);
        Ok(match entry {
            Entry::File(file) => Some(file),
            Entry::Dir(_) => None,
        })
    }

    pub fn remove(&mut self, path: &Path) -> io::Result<()> {
        match self.entry(path)? {
            (_, Entry::Dir(dir)) if !self.dirs[&dir].live.is_empty() => {
                return Err(io::ErrorKind::DirectoryNotEmpty.into());
            }
            (key, _) => self.change(Some(key), None),
        }
        Ok(())
    }

    /// Removes a file durably, together with all pending changes of its name.
    pub fn remove_durably(&mut self, path: &Path) -> io::Result<()> {
        let key = self.key(path)?;
        self.remove(path)?;
        let changes = self.journal.commit(|change| change.keys_touched().any(|of| *of == key));
        self.make_durable(changes);
        Ok(())
    }

    /// Makes the changes in this directory durable, unless `durable` is false. Fails if there is no such directory.
    pub fn sync_dir(&mut self, path: &Path, durable: bool) -> io::Result<()> {
        let dir = self.dir(path)?;
        if durable {
            let changes = self.journal.sync(dir);
            self.make_durable(changes);
        }
        Ok(())
    }

    /// Marks the changes in this directory as clean, because its sync has failed.
    pub fn mark_clean(&mut self, dir: DirId) {
        self.journal.mark_clean(dir);
    }

    pub fn sync_all(&mut self) {
        let changes = self.journal.commit(|_| true);
        self.make_durable(changes);
    }

    /// Performs a power loss that keeps or undoes each pending change at random. Returns the number of changes that it
    /// undoes.
    pub fn lose_power(&mut self, rng: &mut impl Rng) -> u64 {
        let outcome = self.journal.lose_power(rng);
        self.restart(outcome)
    }

    /// See [`Journal::lose_power_keeping`].
    pub fn lose_power_keeping(&mut self, keep: &mut impl FnMut() -> bool) -> u64 {
        let outcome = self.journal.lose_power_keeping(keep);
        self.restart(outcome)
    }

    /// Applies the changes that have survived a power loss. Returns the number of the others.
    fn restart(&mut self, outcome: Vec<(Change, bool)>) -> u64 {
        let lost = outcome.iter().filter(|(_, survives)| !survives).count() as u64;
        self.make_durable(outcome.into_iter().filter_map(|(change, survives)| survives.then_some(change)));
        for dir in self.dirs.values_mut() {
            dir.live.clone_from(&dir.durable);
        }
        lost
    }

    /// Returns all files that have a name, or could have one after a power loss. Also forgets the directories that
    /// neither have a name nor could have one.
    pub fn files(&mut self) -> BTreeSet<FileId> {
        let keys = self.journal.pending().flat_map(Change::keys_touched);
        let mut dirs: BTreeSet<DirId> = keys.map(|(dir, _)| *dir).chain([ROOT]).collect();
        let (mut files, mut next) = (BTreeSet::new(), Vec::from_iter(dirs.iter().copied()));
        let pending: Vec<Entry> = self.journal.pending().filter_map(|change| Some(change.link.as_ref()?.1)).collect();
        let mut visit = |entry: &Entry, next: &mut Vec<DirId>| match *entry {
            Entry::File(file) => drop(files.insert(file)),
            Entry::Dir(dir) if dirs.insert(dir) => next.push(dir),
            Entry::Dir(_) => {}
        };
        pending.iter().for_each(|entry| visit(entry, &mut next));
        while let Some(dir) = next.pop() {
            let dir = &self.dirs[&dir];
            dir.live.values().chain(dir.durable.values()).for_each(|entry| visit(entry, &mut next));
        }
        self.dirs.retain(|dir, _| dirs.contains(dir));
        files
    }

    fn change(&mut self, unlink: Option<EntryKey>, link: Option<(EntryKey, Entry)>) {
        self.change_into(unlink, link, Vec::new());
    }

    /// See [`Scope::destination`].
    fn change_into(&mut self, unlink: Option<EntryKey>, link: Option<(EntryKey, Entry)>, destination: Vec<DirId>) {
        let change = Change { unlink, link };
        let linked_directory = match change.link {
            Some((_, Entry::Dir(dir))) => Some(dir),
            _ => None,
        };
        let directory_at = |(dir, name): &EntryKey| match self.dirs[dir].live.get(name) {
            Some(Entry::Dir(inner)) => Some(*inner),
            _ => None,
        };
        let scope = Scope {
            names: change.keys_touched().map(|(dir, name)| (*dir, name.as_bytes().into())).collect(),
            removed_directory: change.keys_touched().last().and_then(directory_at),
            created_directory: linked_directory.filter(|_| change.unlink.is_none()),
            moves_directory: linked_directory.is_some() && !destination.is_empty(),
            destination,
        };
        apply(&mut self.dirs, change.clone(), |dir| &mut dir.live);
        self.journal.push(change, scope);
    }

    fn make_durable(&mut self, changes: impl IntoIterator<Item = Change>) {
        changes.into_iter().for_each(|change| apply(&mut self.dirs, change, |dir| &mut dir.durable));
    }

    pub fn dir(&self, path: &Path) -> io::Result<DirId> {
        names(path)?.into_iter().try_fold(ROOT, |dir, name| match self.dirs[&dir].live.get(name) {
            Some(Entry::Dir(inner)) => Ok(*inner),
            Some(Entry::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        })
    }

    fn key(&self, path: &Path) -> io::Result<EntryKey> {
        let Some(name) = names(path)?.pop() else { return Err(io::ErrorKind::InvalidInput.into()) };
        let parent = self.dir(path.parent().unwrap_or(Path::new("")))?;
        Ok((parent, name.to_owned()))
    }

    fn entry(&self, path: &Path) -> io::Result<(EntryKey, Entry)> {
        let key = self.key(path)?;
        let entry = self.dirs[&key.0].live.get(&key.1).copied();
        Ok((key, entry.ok_or(io::ErrorKind::NotFound)?))
    }
}

fn apply(dirs: &mut BTreeMap<DirId, Dir>, change: Change, side: impl Fn(&mut Dir) -> &mut BTreeMap<String, Entry>) {
    const DIR_EXISTS: &str = "a directory is kept while a change refers to it";
    if let Some((of, name)) = change.unlink {
        side(dirs.get_mut(&of).expect(DIR_EXISTS)).remove(&name);
    }
    if let Some(((of, name), entry)) = change.link {
        side(dirs.get_mut(&of).expect(DIR_EXISTS)).insert(name, entry);
    }
}

/// The names on a path from the root. A relative path starts at the root, too.
fn names(path: &Path) -> io::Result<Vec<&str>> {
    let mut names = Vec::new();
    for part in path.components() {
        match part {
            Component::RootDir | Component::CurDir => {}
            Component::Normal(name) => names.push(name.to_str().ok_or(io::ErrorKind::InvalidInput)?),
            Component::ParentDir | Component::Prefix(_) => return Err(io::ErrorKind::InvalidInput.into()),
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed::Seed;

    fn path(path: &str) -> &Path {
        Path::new(path)
    }

    /// Builds a tree with the directories `/d` and `/e`, and with `files` in `/d`. Everything in it is durable.
    fn tree(files: &[(&str, FileId)]) -> Tree {
        let mut tree = Tree::new();
        tree.create_dir_all(path("/d")).unwrap();
        tree.create_dir_all(path("/e")).unwrap();
        for (name, file) in files {
            tree.create(&path("/d").join(name), *file).unwrap();
        }
        tree.sync_all();
        tree
    }

    /// Lists each file's name followed by its id. In `a1 b2 /c1`, `a` and `b` are in `/d`, and the slash marks `c` as
    /// being in `/e`.
    fn show(tree: &Tree) -> String {
        let Ok(list) = tree.list(path("/d")) else { return "gone".into() };
        let of = |dir: &str, name: &String| format!("{name}{}", tree.file(&path(dir).join(name)).unwrap());
        let inside = list.iter().map(|name| of("/d", name));
        let outside = tree.list(path("/e")).into_iter().flatten().map(|name| format!("/{}", of("/e", &name)));
        inside.chain(outside).collect::<Vec<_>>().join(" ")
    }

    #[track_caller]
    fn check(files: &[(&str, FileId)], changes: impl Fn(&mut Tree), outcomes: &[&str]) {
        let lose = |seed| {
            let mut tree = tree(files);
            changes(&mut tree);
            tree.lose_power(&mut Seed(seed).rng());
            tree.files();
            show(&tree)
        };
        let found: BTreeSet<String> = (0..300).map(lose).collect();
        assert_eq!(found, outcomes.iter().map(|outcome| outcome.to_string()).collect());
    }

    #[test]
    fn any_subset_of_unsynced_entries_can_survive() {
        let create =
            |name: &'static str, file| move |tree: &mut Tree| tree.create(&path("/d").join(name), file).unwrap();
        check(&[], |tree| create("a", 1)(tree), &["", "a1"]);
        check(
            &[],
            |tree| {
                create("a", 1)(tree);
                create("b", 2)(tree);
            },
            &["", "a1", "b2", "a1 b2"],
        );
        check(&[("a", 1)], |tree| tree.remove(path("/d/a")).unwrap(), &["", "a1"]);
    }

    #[test]
    fn rename_is_atomic() {
        let rename = |from: &'static str, to: &'static str| {
            move |tree: &mut Tree| assert!(tree.rename(path(from), path(to)).is_ok())
        };
        check(&[("a", 1)], rename("/d/a", "/d/b"), &["a1", "b1"]);
        check(&[("a", 1), ("b", 2)], rename("/d/a", "/d/b"), &["a1 b2", "b1"]);
        check(&[("a", 1)], rename("/d/a", "/e/a"), &["a1", "/a1"]);
        check(&[("a", 1)], rename("/d/a", "/d/a"), &["a1"]);
        check(&[("a", 1)], rename("/d", "/f"), &["a1", "gone"]);
    }

    #[test]
    fn changes_are_lost_with_those_they_depend_on() {
        let create_and_rename = |tree: &mut Tree| {
            tree.create(path("/d/tmp"), 2).unwrap();
            tree.rename(path("/d/tmp"), path("/d/a")).unwrap();
        };
        check(&[("a", 1)], create_and_rename, &["a1", "a1 tmp2", "a2"]);
        check(
            &[("a", 1)],
            |tree| {
                create_and_rename(tree);
                tree.remove(path("/d/a")).unwrap();
            },
            &["a1", "a1 tmp2", "a2", ""],
        );
    }

    #[test]
    fn synced_directory_loses_no_entries() {
        check(
            &[("a", 1)],
            |tree| {
                tree.create(path("/d/tmp"), 2).unwrap();
                tree.rename(path("/d/tmp"), path("/d/b")).unwrap();
                tree.remove(path("/d/a")).unwrap();
                tree.sync_dir(path("/d"), true).unwrap();
                tree.create(path("/d/c"), 3).unwrap();
            },
            &["b2", "b2 c3"],
        );
        check(
            &[],
            |tree| tree.create(path("/d/a"), 1).and_then(|()| tree.sync_dir(path("/d"), false)).unwrap(),
            &["", "a1"],
        );
    }

    #[test]
    fn syncing_either_directory_makes_a_rename_durable() {
        for dir in ["/d", "/e"] {
            check(
                &[],
                |tree| {
                    tree.create(path("/d/a"), 1).unwrap();
                    tree.rename(path("/d/a"), path("/e/b")).unwrap();
                    tree.create(path("/d/c"), 2).unwrap();
                    tree.sync_dir(path(dir), true).unwrap();
                },
                if dir == "/d" { &["c2 /b1"] } else { &["/b1", "c2 /b1"] },
            );
        }
    }

    #[test]
    fn lost_directory_loses_its_files() {
        let mut gone = 0;
        for seed in 0..100 {
            let mut tree = tree(&[]);
            tree.create_dir_all(path("/new/inner")).unwrap();
            tree.create(path("/new/inner/a"), 1).unwrap();
            tree.sync_dir(path("/new/inner"), true).unwrap();
            tree.sync_dir(path("/new"), true).unwrap();
            tree.lose_power(&mut Seed(seed).rng());
            let lost = tree.file(path("/new/inner/a")).is_err();
            assert_eq!(tree.files().is_empty(), lost);
            gone += u64::from(lost);
        }
        assert!((20..80).contains(&gone), "{gone}");
    }

    #[test]
    fn errors_match_those_of_a_file_system() {
        let mut tree = tree(&[("a", 1)]);
        let kind = |result: io::Result<()>| result.unwrap_err().kind();
        assert_eq!(kind(tree.create(path("/d/a"), 2)), io::ErrorKind::AlreadyExists);
        assert_eq!(kind(tree.create(path("/x/a"), 2)), io::ErrorKind::NotFound);
        assert_eq!(kind(tree.create(path("/d/a/b"), 2)), io::ErrorKind::NotADirectory);
        assert_eq!(kind(tree.create_dir_all(path("/d/a/b"))), io::ErrorKind::NotADirectory);
        assert_eq!(kind(tree.remove(path("/d"))), io::ErrorKind::DirectoryNotEmpty);
        assert_eq!(kind(tree.remove(path("/d/b"))), io::ErrorKind::NotFound);
        assert_eq!(kind(tree.rename(path("/e"), path("/d")).map(drop)), io::ErrorKind::DirectoryNotEmpty);
        assert_eq!(kind(tree.rename(path("/d/a"), path("/e")).map(drop)), io::ErrorKind::IsADirectory);
        assert_eq!(kind(tree.sync_dir(path("/x"), true)), io::ErrorKind::NotFound);
        assert_eq!(kind(tree.list(path("/d/../e")).map(drop)), io::ErrorKind::InvalidInput);
    }
}
