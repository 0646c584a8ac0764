//! Container images, from which a guest can get its files and its command.
//!
//! `archive` finds the configuration and the layers in what `docker save` writes, or in an OCI layout. `layers` unpacks
//! them into the cache. No name from an image ever becomes a path of the host: the cache has the contents in numbered
//! files, and all names, owners and links only in an index.
mod archive;
mod layers;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    env, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use serde::Deserialize;

use self::archive::Archive;
pub(crate) use self::{
    archive::normalize,
    layers::{Node, NodeKind},
};

/// The environment variable that names the folder for unpacked images.
pub const CACHE: &str = "DETCD_CACHE";

/// Returns the folder in which the simulator keeps what it can make again.
pub fn cache_folder() -> Option<PathBuf> {
    let of_home = || Some(Path::new(&env::var_os("HOME")?).join(".cache"));
    let of_user = || Some(env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(of_home)?.join("detcd"));
    env::var_os(CACHE).map(PathBuf::from).or_else(of_user)
}

/// The images that this process has read, by their folders in the cache.
static OPENED: Mutex<BTreeMap<PathBuf, Arc<Image>>> = Mutex::new(BTreeMap::new());

#[derive(Debug)]
pub struct Image {
    /// The SHA-256 of the configuration, which covers the layers. Docker calls it the image ID.
    pub digest: String,
    pub config: ImageConfig,
    /// The files, by their absolute paths.
    nodes: BTreeMap<PathBuf, Node>,
    folder: PathBuf,
}

/// How the image's program starts. The names are those of the OCI image specification.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageConfig {
    pub entrypoint: Option<Vec<String>>,
    pub cmd: Option<Vec<String>>,
    /// Each has the form `NAME=VALUE`.
    pub env: Option<Vec<String>>,
    pub user: Option<String>,
    pub working_dir: Option<String>,
    pub volumes: Option<BTreeMap<PathBuf, serde_json::Value>>,
}

/// The user as which a program runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    pub uid: u32,
    pub gid: u32,
    pub home: String,
}

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

impl Image {
    /// Reads an archive or an OCI layout, and unpacks it unless the cache has it.
    ///
    /// # Errors
    /// Fails if the image is damaged or is not for x86-64, or if the cache cannot be written.
    pub fn open(path: &Path) -> io::Result<Arc<Image>> {
        let cache = cache_folder().unwrap_or_default();
        let images = cache.join("images");
        let made = if cache.as_os_str().is_empty() {
            Err(io::ErrorKind::NotFound.into())
        } else {
            fs::create_dir_all(&images)
        };
        made.map_err(|error| {
            invalid(format!("cannot create {}: {error}; name another folder in {CACHE}", images.display()))
        })?;
        Image::open_in(path, &fs::canonicalize(images)?)
    }

    fn open_in(path: &Path, cache: &Path) -> io::Result<Arc<Image>> {
        let archive = Archive::open(path, cache)?;
        let manifest = archive.manifest()?;
        let folder = cache.join(&manifest.digest);
        if let Some(image) = OPENED.lock().get(&folder) {
            return Ok(image.clone());
        }
        let nodes = layers::unpacked(&archive, &manifest.layers, &folder)?;
        let image = Arc::new(Image { digest: manifest.digest, config: manifest.config, nodes, folder: folder.clone() });
        OPENED.lock().insert(folder, image.clone());
        Ok(image)
    }

    pub(crate) fn node(&self, path: &Path) -> Option<&Node> {
        self.nodes.get(path)
    }

    /// Returns the paths of the files in a directory.
    pub(crate) fn children<'a>(&'a self, directory: &'a Path) -> impl Iterator<Item = &'a Path> {
        layers::below(&self.nodes, directory).filter(move |path| path.parent() == Some(directory))
    }

    /// The file of the host that has these contents.
    pub(crate) fn blob(&self, number: u64) -> PathBuf {
        self.folder.join(number.to_string())
    }

    /// Looks up a user of the form `USER[:GROUP]`, in which each part is a name or a number. An empty one is root.
    ///
    /// # Errors
    /// Fails if the image has no such name.
    pub fn account(&self, user: &str) -> io::Result<Account> {
        let (user, group) = user.split_once(':').unwrap_or((user, ""));
        let user = if user.is_empty() { "0" } else { user };
        let id = |file: &str, name: &str| {
            let id = name.parse().ok().or_else(|| self.record(file, name).get(2)?.parse().ok());
            id.ok_or_else(|| invalid(format!("its user needs the name {name}, which is not in its {file}")))
        };
        let record = self.record("/etc/passwd", user);
        let own_group = record.get(3).map_or("0", String::as_str);
        Ok(Account {
            uid: id("/etc/passwd", user)?,
            gid: id("/etc/group", if group.is_empty() { own_group } else { group })?,
            home: record.get(5).map_or("/", String::as_str).to_owned(),
        })
    }

    /// Returns the fields of the line in `passwd(5)` or `group(5)` that has this name or number.
    fn record(&self, file: &str, name: &str) -> Vec<String> {
        let Some(Node { kind: NodeKind::File(number), .. }) = self.node(file.as_ref()) else { return Vec::new() };
        let text = fs::read_to_string(self.blob(*number)).unwrap_or_default();
        let mut records = text.lines().map(|line| Vec::from_iter(line.split(':').map(str::to_owned)));
        records.find(|fields| [0, 2].iter().any(|at| fields.get(*at).is_some_and(|it| it == name))).unwrap_or_default()
    }
}
