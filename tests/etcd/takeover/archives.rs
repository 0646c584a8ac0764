//! The data directories in `tests/data/etcd-files/clusters`, one archive for each cluster.
//!
//! Each archive has the directory of every member, as [`Original`](super::original::Original) left it, and
//! `expected.json`. The members' URLs are stored in their files, so every archive has its own loopback addresses.
use super::expected::Expected;
use detcd_tests::support::{Address, Addresses, Cluster, binaries::detcd, files};
use std::{
    env,
    fs::{self, File},
    io::Read,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

const EXPECTED: &str = "expected.json";

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("data/etcd-files/clusters")
}

pub fn all() -> Vec<PathBuf> {
    files::with_extension(&directory(), "xz")
}

/// Returns a file lock that keeps other test processes from using the archives' addresses until it is dropped.
pub fn lock_addresses() -> File {
    let path = env::temp_dir().join("detcd-test-clusters.lock");
    // Another user may own the file, and a lock needs no permission to write.
    let file = File::open(&path).or_else(|_| File::create(&path)).expect("a lock file");
    file.lock().expect("the file can be locked");
    file
}

/// Returns the addresses of the archive with this number.
pub fn addresses(number: u8, members: u8) -> Addresses {
    let address = |member: u8| {
        let port = |port: u16| SocketAddr::from(([127, 77, number, member + 1], port));
        Address { name: format!("m{member}"), tls: false, client: port(2379), peer: port(2380) }
    };
    Addresses { members: (0..members).map(address).collect() }
}

/// Writes the directories of a stopped cluster to an archive. The space that etcd preallocated for its WAL becomes a
/// hole in a sparse file.
pub fn write(name: &str, cluster: &Cluster, expected: &Expected) {
    let root = files::temp_dir();
    let archive = directory().join(format!("{name}.tar.xz"));
    for member in &cluster.members {
        let to = root.path().join(&member.address.name);
        run(Command::new("cp").args(["--recursive", "--sparse=always"]).arg(&member.data_dir).arg(to));
    }
    fs::write(root.path().join(EXPECTED), format!("{:#}\n", expected.to_json())).expect("a file");
    fs::create_dir_all(directory()).expect("a directory");
    let mut tar = Command::new("tar");
    tar.args([
        "--sparse",
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        "--mtime=@0",
        "--xz",
        "--create",
        "--file",
    ]);
    run(tar.arg(archive).arg("--directory").arg(root.path()).arg("."));
}

fn run(command: &mut Command) {
    let status = command.status().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(status.success(), "{command:?}: {status}");
}

/// Prepares a detcd cluster on the directories of an archive, without starting it.
pub fn read(archive: &Path) -> (Cluster, Expected) {
    let mut tar = Vec::new();
    lzma_rs::xz_decompress(&mut &fs::read(archive).expect("an archive")[..], &mut tar).expect("an xz file");
    let mut contents: Vec<(PathBuf, Vec<u8>)> = Vec::new();
    for entry in tar::Archive::new(&tar[..]).entries().expect("a tar file") {
        let mut entry = entry.expect("an entry");
        if entry.header().entry_type().is_dir() {
            continue;
        }
        let (path, mut content) = (entry.path().expect("an ordinary name").into_owned(), Vec::new());
        entry.read_to_end(&mut content).expect("the file is whole");
        contents.push((path.strip_prefix(".").unwrap_or(&path).to_owned(), content));
    }
    let expected = contents.iter().position(|(path, _)| path == Path::new(EXPECTED)).expect("the expected answers");
    let (_, expected) = contents.remove(expected);
    let expected = Expected::from_json(&serde_json::from_slice(&expected).expect("JSON"));
    let mut cluster = Cluster::prepare(&detcd(), &expected.addresses());
    for (path, content) in contents {
        let mut parts = path.components();
        let name = parts.next().expect("a member's directory").as_os_str().to_string_lossy().into_owned();
        write_sparse(&cluster.named(&name).data_dir.join(parts.as_path()), &content);
    }
    (cluster, expected)
}

/// Writes a sparse file, in which the trailing zeros become a hole.
fn write_sparse(path: &Path, content: &[u8]) {
    fs::create_dir_all(path.parent().expect("it is in a directory")).expect("a directory");
    let end = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    fs::write(path, &content[..end]).expect("the disk has room");
    let file = File::options().write(true).open(path).expect("the new file");
    file.set_len(content.len() as u64).expect("a file may have holes");
}
