//! The changes of directory entries that are not durable yet, and what a power loss leaves of them.
//!
//! A change (a creation, a rename or a removal) is pending until its directory is synced (see `fsync(2)`). A rename is
//! atomic (see `rename(2)`). If it is between two directories, a sync of either makes it durable, because file systems
//! write it as one journal transaction. A change whose sync has failed is marked clean. Later syncs skip a clean
//! change, unless they make another change durable that depends on it.
//!
//! A change can become durable, or survive a power loss, only together with the earlier changes that it depends on:
//! - Each change depends on the earlier changes of the same names.
//! - The removal of a directory depends on the changes that have emptied that directory.
//! - A rename into another directory depends on the creation of that directory and of those above it, or else the file
//!   could lose both names.
//! - The move of a directory depends on the earlier moves of directories, or else it could end up inside itself.
use std::{collections::BTreeSet, mem};

use crate::Rng;

pub type DirId = u64;
/// Identifies an entry: its directory, and its name in it.
pub type Name = (DirId, Vec<u8>);

/// The pending changes of one file system, oldest first. `C` is what the file system needs to apply or undo a change.
#[derive(Clone)]
pub struct Journal<C> {
    pending: Vec<Pending<C>>,
}

/// What a change touches.
#[derive(Clone, Default)]
pub struct Scope {
    pub names: Vec<Name>,
    pub created_directory: Option<DirId>,
    /// For a rename into another directory, that directory and those above it.
    pub destination: Vec<DirId>,
    /// The directory that the change removes or replaces.
    pub removed_directory: Option<DirId>,
    /// Whether the change gives a directory another parent.
    pub moves_directory: bool,
}

#[derive(Clone)]
struct Pending<C> {
    change: C,
    scope: Scope,
    /// Whether a sync of this change has failed.
    is_clean: bool,
}

/// A change depends on each earlier change that alters a subject which it needs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Subject<'a> {
    Name(&'a Name),
    NamesIn(DirId),
    Existence(DirId),
    Parents,
}

impl Scope {
    fn is_in(&self, dir: DirId) -> bool {
        self.names.iter().any(|(of, _)| *of == dir)
    }

    fn own_subjects(&self) -> impl Iterator<Item = Subject<'_>> {
        self.names.iter().map(Subject::Name).chain(self.moves_directory.then_some(Subject::Parents))
    }

    fn alters(&self) -> impl Iterator<Item = Subject<'_>> {
        let directories = self.names.iter().map(|(dir, _)| Subject::NamesIn(*dir));
        self.own_subjects().chain(directories).chain(self.created_directory.map(Subject::Existence))
    }

    fn needs(&self) -> impl Iterator<Item = Subject<'_>> {
        let destination = self.destination.iter().copied().map(Subject::Existence);
        self.own_subjects().chain(destination).chain(self.removed_directory.map(Subject::NamesIn))
    }
}

impl<C> Default for Journal<C> {
    fn default() -> Journal<C> {
        Journal { pending: Vec::new() }
    }
}

impl<C> Journal<C> {
    pub fn push(&mut self, change: C, scope: Scope) {
        self.pending.push(Pending { change, scope, is_clean: false });
    }

    pub fn pending(&self) -> impl ExactSizeIterator<Item = &C> {
        self.pending.iter().map(|pending| &pending.change)
    }

    /// Makes the changes in this directory durable, and returns them together with those that they depend on.
    pub fn sync(&mut self, dir: DirId) -> Vec<C> {
        self.commit_pending(|pending| !pending.is_clean && pending.scope.is_in(dir))
    }

    /// Makes the chosen changes durable, and returns them together with those that they depend on.
    pub fn commit(&mut self, mut is_chosen: impl FnMut(&C) -> bool) -> Vec<C> {
        self.commit_pending(|pending| is_chosen(&pending.change))
    }

    /// Marks the changes in this directory as clean, because its sync has failed.
    pub fn mark_clean(&mut self, dir: DirId) {
        self.pending.iter_mut().for_each(|pending| pending.is_clean |= pending.scope.is_in(dir));
    }

    /// Performs a power loss that keeps or undoes each change at random. See [`Journal::lose_power_keeping`].
    pub fn lose_power(&mut self, rng: &mut impl Rng) -> Vec<(C, bool)> {
        self.lose_power_keeping(&mut || rng.next_u64() >> 63 == 1)
    }

    /// Performs a power loss, and returns each change with whether it survives. It does if `keep` returns true for it,
    /// and if all changes that it depends on survive. `keep` is called for each change in order.
    pub fn lose_power_keeping(&mut self, keep: &mut impl FnMut() -> bool) -> Vec<(C, bool)> {
        let mut lost = BTreeSet::new();
        let mut survivals = Vec::new();
        for Pending { scope, .. } in &self.pending {
            let survives = keep() && !scope.needs().any(|subject| lost.contains(&subject));
            if !survives {
                lost.extend(scope.alters());
            }
            survivals.push(survives);
        }
        mem::take(&mut self.pending).into_iter().map(|pending| pending.change).zip(survivals).collect()
    }

    fn commit_pending(&mut self, mut is_chosen: impl FnMut(&Pending<C>) -> bool) -> Vec<C> {
        let mut needed = BTreeSet::new();
        let mut choices = Vec::new();
        for pending in self.pending.iter().rev() {
            let is_due = is_chosen(pending) || pending.scope.alters().any(|subject| needed.contains(&subject));
            if is_due {
                needed.extend(pending.scope.needs());
            }
            choices.push(is_due);
        }
        self.pending.extract_if(.., |_| choices.pop() == Some(true)).map(|pending| pending.change).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seeded;

    fn scope(names: &[(DirId, &str)]) -> Scope {
        Scope { names: names.iter().map(|(dir, name)| (*dir, name.as_bytes().into())).collect(), ..Scope::default() }
    }

    fn journal(scopes: &[Scope]) -> Journal<char> {
        let mut journal = Journal::default();
        ('a'..).zip(scopes).for_each(|(change, scope)| journal.push(change, scope.clone()));
        journal
    }

    /// Lists the sets of changes that can survive a power loss. The changes are called `a`, `b` and so on.
    fn outcomes(scopes: &[Scope]) -> Vec<String> {
        let lose = |seed| journal(scopes).lose_power(&mut seeded(seed));
        let kept = |all: Vec<(char, bool)>| all.iter().filter(|(_, survives)| *survives).map(|(it, _)| it).collect();
        (0..100).map(lose).map(kept).collect::<BTreeSet<String>>().into_iter().collect()
    }

    #[test]
    fn changes_of_different_names_are_independent() {
        assert_eq!(outcomes(&[scope(&[(1, "x")]), scope(&[(1, "y")])]), ["", "a", "ab", "b"]);
        assert_eq!(outcomes(&[scope(&[(1, "x")]), scope(&[(1, "x"), (2, "y")])]), ["", "a", "ab"]);
    }

    #[test]
    fn a_directory_is_removed_only_after_its_files_have_left() {
        let scopes = [scope(&[(2, "x"), (3, "x")]), Scope { removed_directory: Some(2), ..scope(&[(1, "old")]) }];
        assert_eq!(outcomes(&scopes), ["", "a", "ab"]);
        assert_eq!(journal(&scopes).sync(1), ['a', 'b']);
    }

    #[test]
    fn a_file_moves_only_into_a_directory_that_exists() {
        let creation = Scope { created_directory: Some(2), ..scope(&[(1, "new")]) };
        let scopes = [creation, Scope { destination: vec![2, 1], ..scope(&[(3, "x"), (2, "x")]) }];
        assert_eq!(outcomes(&scopes), ["", "a", "ab"]);
        assert_eq!(journal(&scopes).sync(3), ['a', 'b']);
    }

    #[test]
    fn directories_move_in_order() {
        let moves = |names| Scope { moves_directory: true, ..scope(names) };
        assert_eq!(outcomes(&[moves(&[(2, "b"), (1, "b")]), moves(&[(1, "a"), (3, "a")])]), ["", "a", "ab"]);
    }
}
