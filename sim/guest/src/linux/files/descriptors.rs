//! The table of a process's descriptors.
use std::rc::Rc;

use super::File;
use crate::linux::abi::{Answer, Errno, Fd};

#[derive(Clone, Default)]
pub struct Descriptors(Vec<Option<Descriptor>>);

#[derive(Clone)]
pub struct Descriptor {
    pub file: Rc<File>,
    pub closes_on_exec: bool,
}

impl Descriptors {
    pub fn get(&self, fd: Fd) -> Answer<&Descriptor> {
        self.0.get(fd.0 as usize).and_then(Option::as_ref).ok_or(Errno(libc::EBADF))
    }

    pub fn get_mut(&mut self, fd: Fd) -> Answer<&mut Descriptor> {
        self.0.get_mut(fd.0 as usize).and_then(Option::as_mut).ok_or(Errno(libc::EBADF))
    }

    /// Returns the lowest free number that is at least `lowest` and below `limit`.
    pub fn lowest_free(&self, lowest: Fd, limit: u64) -> Answer<Fd> {
        (lowest.0..limit as i32).map(Fd).find(|fd| self.get(*fd).is_err()).ok_or(Errno(libc::EMFILE))
    }

    /// Returns the size of the table. As in Linux, it grows in steps and never shrinks.
    pub fn capacity(&self) -> usize {
        self.0.len().next_power_of_two().max(64)
    }

    pub fn insert(&mut self, fd: Fd, descriptor: Descriptor) {
        let index = fd.0 as usize;
        self.0.resize(self.0.len().max(index + 1), None);
        self.0[index] = Some(descriptor);
    }

    pub fn remove(&mut self, fd: Fd) -> Option<Descriptor> {
        self.0.get_mut(fd.0 as usize)?.take()
    }

    pub fn iter(&self) -> impl Iterator<Item = (Fd, &Descriptor)> {
        (0..).zip(&self.0).filter_map(|(fd, descriptor)| Some((Fd(fd), descriptor.as_ref()?)))
    }
}
