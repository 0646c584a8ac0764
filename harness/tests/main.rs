//! The tests of the library, as one program, because each program would be linked separately.
mod channels;
mod checks;
mod cluster;
mod proof;
mod repetition;
