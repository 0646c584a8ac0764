//! Looks at a data directory that another process uses. Locks nothing and changes nothing.
use std::{io, path::Path};

use bytes::Bytes;
use detcd_core::{
    format::{
        snap,
        wal::{Metadata, Reader, Record, SECTOR_BYTES, segment_name},
    },
    replica::LogStart,
};

use super::{
    disk::{failed, read_whole},
    wal::segments,
};
use crate::{
    config::Config,
    error::Failure,
    runtime::host::{Disk, Open},
};

#[derive(Debug, Clone, Default)]
pub struct Survey {
    /// The member and cluster that the directory's WAL belongs to, if it has one.
    pub owner: Option<Metadata>,
    /// The size of `db` in bytes. A detcd member has no `db` before its first checkpoint.
    pub data_bytes: u64,
    pub free_bytes: Option<u64>,
    /// A key of etcd's old v2 API in the newest snapshot file.
    pub v2_key: Option<String>,
}

impl Survey {
    pub async fn of(config: &Config, disk: &dyn Disk) -> Result<Survey, Failure> {
        let dir = config.snap_dir();
        let names = match disk.list(&dir).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Survey::default()),
            names => names.map_err(|error| failed("list", &dir, error))?,
        };
        let mut survey = Survey { free_bytes: disk.free(&dir).await.ok().flatten(), ..Survey::default() };
        survey.owner = owner(disk, &config.wal_dir()).await?;
        if names.iter().any(|name| name == "db") {
            let path = dir.join("db");
            let len = async { disk.open(&path, Open::Read).await?.len().await };
            survey.data_bytes = len.await.map_err(|error| failed("read", &path, error))?;
        }
        if let Some((term, index)) = names.iter().filter_map(|name| snap::parse_name(name)).max() {
            let path = dir.join(snap::name(term, index));
            let bytes = async { read_whole(&*disk.open(&path, Open::Read).await?).await };
            let bytes = bytes.await.map_err(|error| failed("read", &path, error))?;
            // Ignore an invalid file, as a starting member would.
            survey.v2_key = LogStart::of_file(&bytes).ok().and_then(|start| start.client_key().map(str::to_owned));
        }
        Ok(survey)
    }
}

/// Reads the ids of the member and the cluster. Each segment begins with a checksum record and then these ids.
async fn owner(disk: &dyn Disk, dir: &Path) -> Result<Option<Metadata>, Failure> {
    let Some((sequence, first)) = segments(disk, dir).await?.pop() else { return Ok(None) };
    let path = dir.join(segment_name(sequence, first));
    let head = async { disk.open(&path, Open::Read).await?.read_at(0, SECTOR_BYTES).await };
    let head = Bytes::from(head.await.map_err(|error| failed("read", &path, error))?);
    let mut reader = Reader::new(&head, None);
    match [reader.read(), reader.read()] {
        [_, Ok(Some(Record::Metadata(ids)))] => Ok(Some(ids)),
        _ => Err(Failure::Log { path, reason: "it has no record of the member's id".to_owned() }),
    }
}
