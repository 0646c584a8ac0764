//! Reads the text of a scenario, up to a size limit.
use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

pub const FILE_BYTES_MAX: usize = 32 << 20;

pub fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(too_large());
    }
    String::from_utf8(bytes).map_err(|_| io::Error::other("it is not valid UTF-8; save it as UTF-8"))
}

pub fn too_large() -> io::Error {
    io::Error::other(format!("it has more than {} MiB; expected a scenario file", FILE_BYTES_MAX >> 20))
}
