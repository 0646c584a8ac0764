//! Looks at a data directory that another process uses. Locks nothing and changes nothing.
use std::io;

use detcd_core::{format::snap, replica::LogStart};

use super::disk::{failed, read_whole};
use crate::{
    config::Config,
    error::Failure,
    host::{Disk, Open},
};

#[derive(Debug, Clone, Default)]
pub struct Survey {
    /// The size of `db`, if there is one.
    pub data_bytes: Option<u64>,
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
        // A member of detcd has no `db` before its first checkpoint.
        survey.data_bytes = Some(0);
        if names.iter().any(|name| name == "db") {
            let path = dir.join("db");
            let len = async { disk.open(&path, Open::Read).await?.len().await };
            survey.data_bytes = Some(len.await.map_err(|error| failed("read", &path, error))?);
        }
        if let Some((term, index)) = names.iter().filter_map(|name| snap::parse_name(name)).max() {
            let path = dir.join(snap::name(term, index));
            let bytes = async { read_whole(&*disk.open(&path, Open::Read).await?).await };
            let bytes = bytes.await.map_err(|error| failed("read", &path, error))?;
            // A file that is not valid is ignored at the start, too.
            survey.v2_key = LogStart::of_file(&bytes).ok().and_then(|start| start.client_key().map(str::to_owned));
        }
        Ok(survey)
    }
}
