//! The object of a file that has a position and never blocks. Reads and writes go to its inode.
use std::{cell::RefCell, fs, sync::Arc};

use super::Object;
use crate::linux::fs::Inode;

#[derive(Default)]
pub struct Stored {
    /// Keeps the host's file open.
    pub _real: Option<Arc<fs::File>>,
    /// The text of a generated file, as it was at the last read from its start.
    pub text: RefCell<Vec<u8>>,
    /// The entries of a directory, as they were at the last read from its start.
    pub entries: RefCell<Vec<(Vec<u8>, Arc<Inode>)>>,
}

impl Object for Stored {}
