//! Finds the data of a container that ran the image of detcd 0.2.
//!
//! That image had `/` as its working directory, whereas the current image has the same working directory as etcd's. If
//! a member's relative paths lead to existing data when resolved from `/`, the member keeps running in `/`, because it
//! would otherwise serve an empty store. A new member also runs in `/` if that is the only way for its data to end up
//! on a volume, because the data would otherwise be lost with the container.
use std::{
    env, fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use detcd_node::config::Config;

use crate::flags::{Flags, Request};

/// The image sets this variable to its working directory.
const VARIABLE: &str = "DETCD_IMAGE_WORKDIR";
const FORMER: &str = "/";

/// Parses the flags with `parse`, and chooses the working directory against which relative paths are resolved: either
/// the current one, or `/` as in the former image.
pub fn choose(parse: impl Fn() -> Result<Request, String>) -> Result<Request, String> {
    let workdir = env::current_dir().unwrap_or_default();
    // There is nothing to do outside the image, or if the operator has set the container's working directory, because
    // the former image then ran in that directory too.
    if env::var_os(VARIABLE).is_none_or(|of_image| Path::new(&of_image) != workdir) {
        return parse();
    }
    let (mut request, has_files_there) = match parse() {
        Ok(request) => (request, false),
        // Try again in the former working directory, because the flags may name a configuration file or a key by a
        // relative path.
        Err(error) => {
            enter(Path::new(FORMER))?;
            (parse().map_err(|_| error)?, true)
        }
    };
    if let Request::Run(flags) = &mut request {
        settle(flags, &workdir, has_files_there)?;
    }
    Ok(request)
}

/// Decides whether the member runs in the former working directory, and changes to it if so. `has_files_there` is true
/// if the flags name files that could be read only from the former directory.
fn settle(flags: &mut Flags, workdir: &Path, has_files_there: bool) -> Result<(), String> {
    let mut is_former = has_files_there;
    if let Some(data) = relative_data(&flags.config) {
        let [here, there] = [workdir, Path::new(FORMER)].map(|base| base.join(&data));
        is_former |= exists(&there) || is_on_volume(&there) && !is_on_volume(&here) && !exists(&here);
        if is_former && exists(&here) {
            return Err(format!(
                "there is data in {}, but the image of detcd 0.2 ran with {}; choose one with absolute paths",
                here.display(),
                there.display()
            ));
        }
    }
    let dir = &flags.config.data_dir;
    let former_dir = Path::new(FORMER).join(dir);
    if is_former {
        enter(Path::new(FORMER))?;
        flags.warnings.push(format!(
            "this member runs in {FORMER} and not in {}, because its files are where the image of detcd 0.2 had them; \
             give it absolute paths",
            workdir.display()
        ));
    } else if dir.is_relative() && fs::read_dir(&former_dir).is_ok_and(|mut entries| entries.next().is_none()) {
        flags.warnings.push(format!(
            "the data is in {}, and not in the empty {}; if that is its volume, give --data-dir an absolute path",
            workdir.join(dir).display(),
            former_dir.display()
        ));
    }
    Ok(())
}

/// Returns `DATA_DIR/member` if that path is relative, or else the WAL directory if that is relative. Returns `None` if
/// both are absolute, in which case the working directory does not matter.
fn relative_data(config: &Config) -> Option<PathBuf> {
    [config.data_dir.join("member"), config.wal_dir()].into_iter().find(|path| path.is_relative())
}

/// Returns whether the path, which need not exist yet, is on another file system than the container's own.
fn is_on_volume(path: &Path) -> bool {
    let device = |path: &Path| path.ancestors().find_map(|dir| fs::metadata(dir).ok()).map(|found| found.dev());
    device(path) != device(Path::new(FORMER))
}

/// Returns whether the path exists. "Permission denied" counts as yes, so that the member later fails on that path and
/// reports the reason.
fn exists(path: &Path) -> bool {
    path.try_exists().unwrap_or_else(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

fn enter(dir: &Path) -> Result<(), String> {
    env::set_current_dir(dir).map_err(|error| format!("cannot work in {}: {error}", dir.display()))
}
