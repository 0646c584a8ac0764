//! Turns the options of a program into the command and the files of one of its machines.
use std::{
    env,
    ffi::OsString,
    net::IpAddr,
    os::unix::fs::PermissionsExt,
    path::{self, Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use detcd_guest::{Command, FileSystem, HOME, Image, Installation, User};

use super::ProgramOptions;

impl ProgramOptions {
    /// Returns the program's image, if it has one.
    ///
    /// # Errors
    /// Fails if the image cannot be read.
    pub fn image(&self, folder: &Path) -> Result<Option<Arc<Image>>, String> {
        let Some(name) = &self.image else { return Ok(None) };
        let path = tidy(&folder.join(name));
        if !path.exists() {
            let path = path.display();
            return Err(format!("the image {path} does not exist; write it with `docker save --output {path} NAME`"));
        }
        Image::open(&path).map(Some).map_err(|error| format!("the image {}: {error}", path.display()))
    }

    /// Describes the disk of the machine with this number. The caller sets its time, its seed and its file system.
    ///
    /// # Errors
    /// Fails if the image or a file cannot be read.
    pub fn installation(&self, number: u64, folder: &Path) -> Result<Installation, String> {
        let image = self.image(folder)?;
        let config = image.as_ref().map(|image| &image.config);
        let user = match (&image, self.user) {
            (Some(image), None) => image.account(image.config.user.as_deref().unwrap_or_default()),
            (Some(image), Some(User::Root)) => image.account("0"),
            (_, user) => Ok(user.unwrap_or_default().account()),
        };
        let of_image = config.map(|config| Path::new("/").join(config.working_dir.as_deref().unwrap_or_default()));
        let volumes = config.iter().flat_map(|config| &config.volumes).flat_map(|volumes| volumes.keys());
        let mount = |(to, from): (&String, &String)| {
            Ok((to.into(), existing(folder.join(self.fill_path(from, number, folder)))?))
        };
        Ok(Installation {
            directory: self.directory.as_ref().map(PathBuf::from).or(of_image).unwrap_or(HOME.into()),
            files: self.files(number, folder)?,
            mounts: self.mounts.iter().map(mount).collect::<Result<_, String>>()?,
            folders: volumes.cloned().chain(self.folders.iter().map(PathBuf::from)).collect(),
            texts: self.texts.clone(),
            user: user.map_err(|error| format!("the image: {error}"))?,
            image,
            wall: Duration::ZERO,
            seed: 0,
            file_system: FileSystem::default(),
        })
    }

    /// Returns the paths that decide which program runs, whether they exist or not.
    pub fn candidates(&self, folder: &Path) -> Vec<PathBuf> {
        match (&self.image, env::var_os("PATH")) {
            (Some(image), _) => {
                ["", "index.json", "manifest.json"].map(|name| tidy(&folder.join(image).join(name))).into()
            }
            (None, Some(folders)) if !self.command[0].contains('/') => {
                env::split_paths(&folders).map(|folder| folder.join(&self.command[0])).collect()
            }
            _ => Vec::new(),
        }
    }

    fn fill_path(&self, path: &str, number: u64, folder: &Path) -> String {
        fill(
            path,
            &[("{name}", &self.instance(number)), ("{number}", &number.to_string()), ("{folder}", &absolute(folder))],
        )
    }

    /// # Errors
    /// Fails if the program does not exist.
    pub fn command(&self, number: u64, address: IpAddr, endpoints: &str, folder: &Path) -> Result<Command, String> {
        let name = self.instance(number);
        let values = [
            ("{endpoints}", endpoints),
            ("{name}", &name),
            ("{number}", &number.to_string()),
            ("{address}", &address.to_string()),
            ("{folder}", &absolute(folder)),
        ];
        let fill = |text: &String| OsString::from(fill(text, &values));
        let image = self.image(folder)?;
        let config = image.as_ref().map(|image| &image.config);
        let of_image = config.iter().flat_map(|config| &config.env).flatten().filter_map(|pair| pair.split_once('='));
        let own = [("DETCD_ENDPOINTS", endpoints), ("DETCD_NAME", &name)];
        let given = of_image.chain(own).map(|(name, value)| (name.into(), value.into()));
        let env = given.chain(self.env.iter().map(|(name, value)| (name.into(), fill(value)))).collect();
        let mut words: Vec<_> = self.command.iter().map(fill).collect();
        if let Some(config) = config.filter(|_| words.is_empty()) {
            words.extend(config.entrypoint.iter().flatten().map(OsString::from));
            match &self.args {
                Some(args) => words.extend(args.iter().map(fill)),
                None => words.extend(config.cmd.iter().flatten().map(OsString::from)),
            }
        }
        let (first, args) = words.split_first().ok_or("its image has no entry point and no command; set `command`")?;
        let program = if image.is_some() { first.into() } else { self.program(folder)? };
        Ok(Command { program, args: args.to_vec(), env })
    }

    /// Finds the executable. A name without a slash is looked up in `PATH`. Symbolic links are not resolved, because a
    /// program's behaviour may depend on its name.
    ///
    /// # Errors
    /// Fails if the program does not exist.
    pub fn program(&self, folder: &Path) -> Result<PathBuf, String> {
        let name = &self.command[0].replace("{folder}", &absolute(folder));
        let found = if name.contains('/') {
            let path = folder.join(name);
            let why = match path.metadata() {
                Ok(it) if it.is_file() => "is not an executable file; if it is a script, run chmod +x on it",
                Ok(_) => "is not an executable file",
                Err(_) => "does not exist; build it first",
            };
            is_program(&path).then(|| path.clone()).ok_or_else(|| format!("{} {why}", tidy(&path).display()))?
        } else {
            find_in_path(name)
                .ok_or_else(|| format!("{name} is not in PATH; for a file beside the scenario write ./{name}"))?
        };
        path::absolute(&found).map_err(|error| format!("{}: {error}", found.display()))
    }

    /// Finds the files of the machine with this number.
    ///
    /// # Errors
    /// Fails if a file does not exist, or if its copy would replace the copy of another file.
    fn files(&self, number: u64, folder: &Path) -> Result<Vec<PathBuf>, String> {
        let names: Vec<_> = self.files.iter().map(|name| self.fill_path(name, number, folder)).collect();
        let find = |name: &String| {
            let path = folder.join(name);
            let is_namesake = |other: &&String| *other != name && folder.join(other).file_name() == path.file_name();
            if let Some(other) = names.iter().find(is_namesake) {
                return Err(format!(
                    "the files {name} and {other} would have the same name on the machine; list their folders instead"
                ));
            }
            existing(path)
        };
        names.iter().map(find).collect()
    }
}

fn existing(path: PathBuf) -> Result<PathBuf, String> {
    path.metadata().map_err(|error| format!("the file {}: {error}", tidy(&path).display())).and(Ok(path))
}

pub(super) fn is_program(path: &Path) -> bool {
    path.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
}

pub(super) fn find_in_path(name: &str) -> Option<PathBuf> {
    let directories = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&directories).map(|directory| directory.join(name)).find(|path| is_program(path))
}

/// Replaces each placeholder with its value.
fn fill(text: &str, values: &[(&str, &str)]) -> String {
    values.iter().fold(text.to_owned(), |text, (place, value)| text.replace(place, value))
}

/// Returns the canonical path of a folder, so that a run does not depend on how the scenario's path was spelled.
pub fn absolute(folder: &Path) -> String {
    let path = folder.canonicalize().or_else(|_| path::absolute(folder));
    path.as_deref().unwrap_or(folder).display().to_string()
}

/// Removes `.` components from the middle of a path.
fn tidy(path: &Path) -> PathBuf {
    path.components().collect()
}
