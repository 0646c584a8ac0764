//! Keeps a command that takes long from stalling the others.
mod estimate;
mod preview;

pub use self::preview::Preview;
