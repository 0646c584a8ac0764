//! `snapshot save`. The file is renamed to its final name only once it is complete, verified and durable. etcd's
//! command is in `etcdctl/ctlv3/command/snapshot_command.go`.
use std::io::Write;

use detcd_node::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use sha2::{Digest, Sha256};

use crate::{
    command::{Args, Command, command, group},
    ctl::{
        calls::Retry,
        client::{Client, Opening, decode, discover},
        options::FOREVER,
        runtime::{block_on, interruption},
        status,
        status::TIMED_OUT,
    },
    error::{Error, INTERRUPTED, Result},
    files::{self, Part},
    output::say,
    progress::Progress,
    utl,
};

const HASH_BYTES: usize = 32;

pub const SNAPSHOT: Command = group(
    "snapshot",
    "backups",
    &[
        command("save", "FILE", "write a snapshot of one member's data to a file", |args| block_on(save(args))),
        // etcdctl had these two commands up to 3.5.
        utl::STATUS,
        utl::RESTORE,
    ],
);

async fn save(args: &Args) -> Result<()> {
    let path = args.only_file("snapshot save expects one argument <filename>")?;
    if path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/") {
        return Err(
            Error::new(INTERRUPTED, format!("{} is a directory", path.display())).advise("name the file to write")
        );
    }
    let options = discover(args).await?;
    if options.endpoints.len() != 1 {
        let text =
            format!("snapshot must be requested to one selected node, not multiple [{}]", options.endpoints.join(" "));
        return Err(Error::new(INTERRUPTED, text).advise("name one member in --endpoints"));
    }
    // A large snapshot takes long, so unless `--command-timeout` is given, only the wait for the first bytes has a
    // timeout.
    let time = if args.is_given("command-timeout") { options.command_timeout } else { FOREVER };
    let client = Client::new(options).await.map_err(|error| error.with_code(INTERRUPTED))?;
    let mut part = Part::create(&path).map_err(|error| error.with_code(INTERRUPTED))?;
    let saved = tokio::select! {
        biased;
        error = interruption() => Err(error),
        received = receive(&client, &mut part) => received,
        () = tokio::time::sleep(time) => Err(Error::failed(TIMED_OUT).advise("the snapshot needs a longer --command-timeout")),
    };
    let saved = saved.and_then(|version| files::rename(&part.path, &path).map(|()| version));
    let version = saved.map_err(|error| error.with_code(INTERRUPTED))?;
    say(format_args!("Snapshot saved at {}", path.display()))?;
    if version.is_empty() { Ok(()) } else { say(format_args!("Server version {version}")) }
}

/// Receives the snapshot into the file. Returns the version of the file's format.
async fn receive(client: &Client, Part { file, path }: &mut Part) -> Result<String> {
    let opening = Opening::new("/etcdserverpb.Maintenance/Snapshot", &SnapshotRequest {}, Retry::Repeat);
    let mut opened = client.open(&opening, client.deadline()).await?;
    let mut piece: SnapshotResponse = decode(opened.first)?;
    let version = piece.version.clone();
    let mut hash = TrailingHash::default();
    let mut progress = Progress::new("saving");
    loop {
        file.write_all(&piece.blob).map_err(|error| Error::file("write", path, &error))?;
        hash.add(&piece.blob);
        progress.show(hash.bytes, hash.bytes.saturating_add(piece.remaining_bytes));
        match opened.rest.message().await.map_err(|status| status::error(&status))? {
            Some(message) => piece = decode(message)?,
            None => break,
        }
    }
    if !hash.matches() {
        return Err(
            Error::failed("the snapshot does not end with its SHA-256").advise("it was damaged on the way; try again")
        );
    }
    file.sync_all().map_err(|error| Error::file("sync", path, &error))?;
    Ok(version)
}

/// Verifies a stream of bytes that ends with the SHA-256 hash of everything before it.
#[derive(Default)]
struct TrailingHash {
    hash: Sha256,
    /// The most recent bytes. They are not hashed yet, because they may turn out to be the trailing hash.
    tail: Vec<u8>,
    bytes: u64,
}

impl TrailingHash {
    fn add(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.tail.extend_from_slice(bytes);
        self.hash.update(self.tail.drain(..self.tail.len().saturating_sub(HASH_BYTES)));
    }

    fn matches(self) -> bool {
        self.hash.finalize()[..] == self.tail
    }
}
