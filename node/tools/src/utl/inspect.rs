//! `snapshot status` and `hashkv`, which only read. etcd's counterparts are `snapshot_command.go` and
//! `hashkv_command.go` in `etcdutl/etcdutl`.
use std::path::Path;

use detcd_core::{
    mvcc::{
        RowValue,
        prefixes::{Grouping, Prefixes},
    },
    proto::detcdpb::PrefixSize,
    state_machine::backend::{Builder, KEY, StatusFold},
    types::Revision,
};

use super::backend::{Backend, Item};
use crate::{
    command::{Args, Command, command, number},
    error::{Error, Result, warn},
    go, json,
    output::Printer,
};

pub const STATUS: Command =
    command("status", "FILE", "check a snapshot, and print its hash, revision, keys, size and version", status);

pub const HASH: Command =
    command("hashkv", "FILE", "print the hash of a file's keys, as `endpoint hashkv` does for a member", hash)
        .with(&[number("rev", "0", "up to this revision; 0 is the last")]);

/// One value in a command's output, with its name in each output format.
struct Figure {
    title: &'static str,
    field: &'static str,
    json_name: &'static str,
    value: String,
    /// The value in human-readable form.
    shown: String,
}

fn figure([title, field, json_name]: [&'static str; 3], value: impl ToString) -> Figure {
    Figure { title, field, json_name, value: value.to_string(), shown: value.to_string() }
}

fn status(args: &Args) -> Result<()> {
    let backend = Backend::open(&args.only_file("snapshot status requires exactly one argument")?)?;
    let printer = Printer::new(args)?;
    backend.check_hash()?;
    let mut fold = StatusFold::default();
    let totals = backend.read(&mut |item| match item {
        Item::Bucket(name) => {
            fold.bucket(name.as_bytes());
            Ok(())
        }
        Item::Row { bucket, key, value } => fold.row(bucket.as_bytes(), key, value),
    })?;
    if !backend.has_hash && !backend.has_checksum(&totals)? {
        warn(format_args!("{}: the file does not end with a SHA-256, so only its structure was checked", args.program));
    }
    let status = fold.finish();
    let figures = [
        Figure { shown: format!("{:x}", status.hash), ..figure(["hash", "Hash", "hash"], status.hash) },
        figure(["revision", "Revision", "revision"], status.revision.0),
        figure(["total keys", "Keys", "totalKey"], status.live_keys),
        Figure { shown: go::size(totals.bytes), ..figure(["total size", "Size", "totalSize"], totals.bytes) },
        figure(["version", "Version", "version"], status.storage_version),
    ];
    print(printer, &figures)
}

fn hash(args: &Args) -> Result<()> {
    let path =
        args.only_file("").map_err(|_| Error::failed(format!("accepts 1 arg(s), received {}", args.words.len())))?;
    let printer = Printer::new(args)?;
    let backend = Backend::open(&path)?;
    backend.check_hash()?;
    let mut builder = Builder::default();
    backend.read(&mut |item| match item {
        Item::Bucket(_) => Ok(()),
        Item::Row { bucket, key, value } => builder.row(bucket.as_bytes(), key, value),
    })?;
    let store = builder.finish().map_err(|error| backend.damaged(error))?.store;
    let hash = store.hash(Revision(args.number("rev"))).map_err(|error| {
        let advice =
            format!("the file has the revisions from {} to {}", store.compacted().0.max(1), store.revision().0);
        Error::failed(error.to_string().trim_start_matches("etcdserver: ")).advise(advice)
    })?;
    let figures = [
        figure(["hash", "Hash", "hash"], hash.hash),
        figure(["hash revision", "Hash revision", "hashRevision"], hash.revision.0),
        figure(["compact revision", "Compact revision", "compactRevision"], hash.compacted.0),
    ];
    print(printer, &figures)
}

/// Adds up the keys of a snapshot by their prefixes. It keeps the keys in memory, but not their values.
pub fn prefixes(path: &Path, grouping: Grouping) -> Result<Vec<PrefixSize>> {
    let backend = Backend::open(path)?;
    backend.check_hash()?;
    let mut fold = StatusFold::default();
    let mut prefixes = Prefixes::new(grouping);
    backend.read(&mut |item| {
        if let Item::Row { bucket: KEY, key, value } = item {
            fold.row(KEY.as_bytes(), key, value)?;
            let row = RowValue::parse(value).expect("the fold has accepted it");
            prefixes.add_revision(row.key, row.value.len());
        }
        Ok(())
    })?;
    fold.live_keys().filter(|key| !key.is_empty()).for_each(|key| prefixes.add_key(key));
    Ok(prefixes.finish())
}

fn print(printer: Printer, figures: &[Figure]) -> Result<()> {
    let titles: Vec<_> = figures.iter().map(|figure| figure.title).collect();
    let row = figures.iter().map(|figure| figure.shown.clone()).collect();
    let member = |figure: &Figure| match figure.json_name {
        "version" => (figure.json_name, json::text(&figure.value)),
        _ => (figure.json_name, figure.value.clone()),
    };
    let answer =
        printer.answer().rows(&titles, &[row]).json(|| json::object(&Vec::from_iter(figures.iter().map(member))));
    answer.fields(|text| figures.iter().for_each(|figure| text.field(figure.field, &figure.value))).print()
}
