//! Stands in for the module `linux` on systems that cannot run guests.
use std::{env, io, rc::Rc};

use crate::{Command, Control, Error, Exit, Installation, Machine};

#[derive(Clone)]
pub struct Disk;

impl Disk {
    /// # Errors
    /// Never fails, because [`run`] reports that guests cannot run.
    pub fn new(_: &Installation) -> io::Result<Disk> {
        Ok(Disk)
    }
}

/// # Errors
/// Always fails, because guests cannot run on this system.
pub fn check_host() -> Result<(), Error> {
    Err(Error::Host(format!("this is {} on {}", env::consts::OS, env::consts::ARCH)))
}

/// # Errors
/// Always fails, because guests cannot run on this system.
pub async fn run(_: &Command, _: Disk, _: Rc<dyn Machine>, _: Control, _: u64) -> Result<Exit, Error> {
    Err(check_host().expect_err("no guest runs here"))
}
