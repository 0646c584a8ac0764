//! etcd's file formats: encoders and decoders for the bytes of its files. They do no I/O.
//!
//! This module may use the basic types.
pub mod bbolt;
pub mod snap;
pub mod wal;

/// The highest index or term that a file may contain. No cluster ever gets that far, and incrementing a higher value
/// could overflow.
const POSITION_MAX: u64 = 1 << 63;

/// A file has an index or a term above 2^63.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0} is too large for an index or a term")]
pub struct TooLarge(pub u64);

/// Returns an index or a term that was read from a file, or an error if it is too large.
pub(crate) fn position(number: u64) -> Result<u64, TooLarge> {
    if number > POSITION_MAX { Err(TooLarge(number)) } else { Ok(number) }
}

impl From<TooLarge> for String {
    fn from(error: TooLarge) -> String {
        error.to_string()
    }
}
