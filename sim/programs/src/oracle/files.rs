//! Sorts a program's operations on files into kinds of places, at which a search cuts the power.
use detcd_history::FileOperation;
use serde::{Deserialize, Serialize};

/// One operation on similar files, such as the fsync of any segment of a log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FilePlace {
    pub operation: FileOperation,
    /// The path, with `*` in place of each word that has a digit.
    pub path: String,
    /// The time of each occurrence, in order.
    pub times_ms: Vec<u64>,
}

impl FilePlace {
    pub(super) fn add(places: &mut Vec<FilePlace>, operation: FileOperation, path: &str, at_ms: u64) {
        let path = pattern_of(path);
        match places.iter_mut().find(|place| place.is(operation, &path)) {
            Some(place) => place.times_ms.push(at_ms),
            None => places.push(FilePlace { operation, path, times_ms: vec![at_ms] }),
        }
    }

    pub(super) fn is(&self, operation: FileOperation, path: &str) -> bool {
        self.operation == operation && self.path == path
    }
}

fn pattern_of(path: &str) -> String {
    let characters: Vec<_> = path.chars().collect();
    let words = characters.chunk_by(|one, next| one.is_alphanumeric() == next.is_alphanumeric());
    words.flat_map(|word| if word.iter().any(char::is_ascii_digit) { &['*'] } else { word }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_files_are_one_place() {
        assert_eq!(pattern_of("data/wal/000000000000001f-00000000000000ab.wal"), "data/wal/*-*.wal");
        assert_eq!(pattern_of("shop.db-journal"), "shop.db-journal");
    }
}
