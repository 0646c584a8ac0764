//! The real directories of the simulated machines.
//!
//! Each run has a new temporary directory. A guest never learns its path, because the path would differ from run to
//! run.
use std::{
    env,
    ffi::{CString, OsString},
    fs, io,
    net::Ipv4Addr,
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// The path at which each guest sees its machine's directory.
pub const HOME: &str = "/machine";

/// The directories of one run. All of them are removed when this is dropped.
pub struct Directories {
    root: PathBuf,
    created: SystemTime,
    hosts: String,
}

/// The real locations of the paths that one guest sees.
#[derive(Debug, Clone)]
pub struct Mounts {
    /// The directory that the guest sees as [`HOME`].
    pub home: PathBuf,
    /// Holds the guest's `/etc/hosts`, `/etc/resolv.conf` and `/etc/nsswitch.conf`.
    pub etc: PathBuf,
    /// The time at which the directories were created. Files that were changed since then belong to the run.
    pub created: SystemTime,
}

impl Directories {
    /// # Errors
    /// Fails if `$TMPDIR` cannot be written.
    pub fn new() -> io::Result<Directories> {
        let template = env::temp_dir().join("detcd-machines-XXXXXX");
        let mut name = CString::new(template.into_os_string().into_vec())?.into_bytes_with_nul();
        // SAFETY: the name ends with a zero, and only its last letters are changed.
        if unsafe { libc::mkdtemp(name.as_mut_ptr().cast()) }.is_null() {
            let error = io::Error::last_os_error();
            let text = format!("cannot create a directory in {}: {error}; set TMPDIR", env::temp_dir().display());
            return Err(io::Error::new(error.kind(), text));
        }
        name.pop();
        let root = fs::canonicalize(OsString::from_vec(name))?;
        let created = fs::metadata(&root)?.modified()?;
        let directories = Directories { root, created, hosts: String::new() };
        let etc = directories.root.join("etc");
        fs::create_dir(&etc)?;
        fs::write(etc.join("nsswitch.conf"), "passwd: files\ngroup: files\nhosts: files\n")?;
        fs::write(etc.join("resolv.conf"), "")?;
        Ok(directories)
    }

    /// From now on every guest finds this name in `/etc/hosts`.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn add_host(&mut self, name: &str, address: Ipv4Addr) -> io::Result<()> {
        self.hosts += &format!("{address} {name}\n");
        fs::write(self.root.join("etc/hosts"), format!("127.0.0.1 localhost\n{}", self.hosts))
    }

    /// Creates the directory of a machine, with a copy of each of these files and folders.
    ///
    /// # Errors
    /// Fails if one of the files cannot be read or written.
    pub fn add_machine(&self, address: Ipv4Addr, files: &[PathBuf]) -> io::Result<Mounts> {
        let home = self.root.join(address.to_string());
        fs::create_dir_all(home.join(".temporary"))?;
        for file in files {
            let copied = fs::canonicalize(file).and_then(|real| {
                let name = file.file_name().or(real.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
                copy(&real, &home.join(name))
            });
            copied.map_err(|error| io::Error::new(error.kind(), format!("cannot copy {}: {error}", file.display())))?;
        }
        Ok(Mounts { home, etc: self.root.join("etc"), created: self.created })
    }
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir_all(to)?;
    fs::read_dir(from)?.try_for_each(|entry| {
        let name = entry?.file_name();
        copy(&from.join(&name), &to.join(&name))
    })
}

impl Drop for Directories {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.root); // It is only a temporary directory, so an error does not matter.
    }
}
