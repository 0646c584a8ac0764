//! The medium: the durable bytes of files, in sectors.
//!
//! This module uses no other part of the disk.
pub mod durable_file;
pub mod extents;
mod sparse;
