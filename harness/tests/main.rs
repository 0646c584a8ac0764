//! All integration tests of the library are in this one binary, because each additional binary would have to be linked
//! separately.
mod calls;
mod channels;
mod checks;
mod cluster;
mod proof;
mod repetition;
