//! Stands in for the module `linux` on systems that cannot run guests.
use std::{
    env, io,
    path::{Path, PathBuf},
    rc::Rc,
};

use detcd_disk::Rng;

use crate::{Command, Control, Error, Exit, HostFiles, Installation, Loss, Machine, Options, Projection, Side};

#[derive(Clone)]
pub struct Disk;

#[derive(Clone)]
pub struct Volume;

#[derive(Clone, Default)]
pub struct Volumes(());

impl Disk {
    /// # Errors
    /// Never fails, because [`run`] reports that guests cannot run.
    pub fn sharing(_: &Volumes, _: &Installation, _: HostFiles) -> io::Result<Disk> {
        Ok(Disk)
    }

    /// # Errors
    /// Never fails, because this disk has no files.
    pub fn of_container(&self, _: &Installation, _: Vec<(PathBuf, Volume)>) -> io::Result<Disk> {
        Ok(Disk)
    }

    pub fn new_volume(&self, _: u32) -> Volume {
        Volume
    }

    /// # Errors
    /// Never fails, because this disk has no files.
    pub fn part_of(&self, _: &Volume, _: &Path) -> io::Result<Volume> {
        Ok(Volume)
    }

    /// # Errors
    /// Never fails, because this disk has no files.
    pub fn project(&self, _: &Volume, _: &Projection, _: std::time::Duration) -> io::Result<()> {
        Ok(())
    }

    /// # Errors
    /// Never fails, because this disk has no files.
    pub fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    /// # Errors
    /// Never fails, because [`run`] reports that guests cannot run.
    pub fn new(_: &Installation, _: HostFiles) -> io::Result<Disk> {
        Ok(Disk)
    }

    /// # Errors
    /// Never fails, because this disk has no files.
    pub fn lose_power(&self, _: &mut impl Rng) -> io::Result<Vec<Loss>> {
        Ok(Vec::new())
    }

    /// # Errors
    /// Never fails, because this disk has no files.
    pub fn pass_second(&self) -> io::Result<()> {
        Ok(())
    }

    /// # Errors
    /// Never fails, because this disk has no files.
    pub fn flip_bits(&self, _: &dyn Fn(&str) -> bool, _: u64, _: &mut impl Rng) -> io::Result<Vec<(String, u64)>> {
        Ok(Vec::new())
    }
}

/// # Errors
/// Always fails, because guests cannot run on this system.
pub fn check_host() -> Result<(), Error> {
    Err(Error::Host(format!("this is {} on {}", env::consts::OS, env::consts::ARCH)))
}

/// # Errors
/// Always fails, because guests cannot run on this system.
pub async fn run(_: Option<&Command>, _: Disk, _: Rc<dyn Machine>, _: Control, _: Options) -> Result<Exit, Error> {
    Err(check_host().expect_err("no guest runs here"))
}

pub fn cpu_features() -> String {
    String::new()
}

/// # Errors
/// Never fails, and never makes a branch.
pub fn branch() -> Result<Side, Error> {
    Ok(Side::Parent)
}
