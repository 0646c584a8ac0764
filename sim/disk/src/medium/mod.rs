//! The medium: the durable bytes of files, in sectors.
pub mod durable_file;
pub mod extents;
mod sparse;
