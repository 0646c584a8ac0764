//! Serves the long values that the store has left in a snapshot's file.
//!
//! The file stays open for as long as a value refers to it, even after a newer snapshot has taken its name. A member
//! that cannot read a value has lost a part of its store, so it ends.
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use detcd_core::mvcc::ValueFile;

use crate::{
    error::Failure,
    runtime::{abort::abort, host::File},
};

struct Values {
    file: Arc<dyn File>,
    /// The path by which the operator knows the file.
    path: PathBuf,
}

/// Returns the values of `file`, which has the path `path`, and is or will become `db`.
pub fn of(file: Arc<dyn File>, path: &Path) -> Arc<dyn ValueFile> {
    Arc::new(Values { file, path: path.with_file_name("db") })
}

impl ValueFile for Values {
    fn read(&self, offset: u64, len: usize, out: &mut Vec<u8>) {
        if let Err(error) = self.file.read_now(offset, len, out) {
            abort(Failure::ValueRead { path: self.path.clone(), offset, error });
        }
    }

    fn damaged(&self, offset: u64) -> ! {
        let reason = format!("the value at offset {offset} does not match its checksum");
        abort(Failure::DamagedFile { path: self.path.clone(), reason })
    }
}
