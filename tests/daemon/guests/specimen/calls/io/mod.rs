//! Test cases for system calls on descriptors, files and sockets.
mod contents;
mod descriptors;
mod inet;
mod locks;
mod names;
mod pipes;
mod poll;
mod status;
mod unix;

use super::support::Cases;

pub const FAMILIES: &[Cases] = &[
    contents::CASES,
    descriptors::CASES,
    inet::CASES,
    locks::CASES,
    names::CASES,
    pipes::CASES,
    poll::CASES,
    status::CASES,
    unix::CASES,
];
