//! Loads `db`, the backend file of a snapshot, into a state machine, on a blocking thread and without the whole file in
//! memory. Long values stay in the file.
use std::{
    collections::{BTreeMap, VecDeque},
    ops::RangeInclusive,
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use detcd_core::{
    format::bbolt::{self, CHECKSUM_PLACE, Next, Reader},
    mvcc::ValueFile,
    state_machine::{
        StateMachine,
        backend::{BackendError, Builder, hex},
    },
    types::Revision,
};
use futures::future::{join_all, join3};

use super::{Checksum, values};
use crate::{
    error::Failure,
    long_work::background,
    runtime::host::{Disk, File, Open},
    storage::disk::failed,
};

/// The size of a chunk in bytes. The file is read in whole chunks.
const CHUNK_BYTES: u64 = 1 << 20;
/// The number of chunks to keep in memory while loading a file that etcd wrote, whose pages are in no order.
const CHUNKS_KEPT: usize = 64;
/// The bounds for the number of chunks to keep in memory while loading a file that detcd wrote. Within these bounds,
/// the kept chunks amount to the file's size divided by [`KEPT_DIVISOR`]. They add to the memory that a start needs.
const OWN_CHUNKS_KEPT: RangeInclusive<usize> = 6..=24;
const KEPT_DIVISOR: u64 = 16;
/// The most chunks that are read ahead in one batch, while the parser goes through the file in order. A batch also has
/// at most a third of the chunks that are kept in memory, because two batches are under way at a time.
const CHUNKS_AHEAD: usize = 8;

#[derive(Default)]
pub struct Loaded {
    pub state_machine: StateMachine,
    /// Whether the file is the checkpoint of a member that kept running. Such a file is complete only together with
    /// that member's WAL.
    pub is_of_running_member: bool,
    /// The computed checksum, if an earlier detcd release wrote the file and so stored no checksum inside it.
    pub unchecked: Option<[u8; Checksum::BYTES]>,
}

/// Parses rows until it needs a chunk that is not in memory.
struct Parser {
    reader: Reader,
    builder: Builder,
    values: Arc<dyn ValueFile>,
    chunks: Chunks,
    transaction: u64,
}

#[derive(Debug, thiserror::Error)]
enum ParseError {
    #[error("{0}")]
    File(String),
    #[error(transparent)]
    Data(#[from] BackendError),
}

enum ParserStatus {
    /// The parser needs the chunk at this offset.
    Read(u64),
    End,
}

/// The chunks of the file that are in memory.
struct Chunks {
    file_bytes: u64,
    /// The number of chunks to keep in memory.
    limit: usize,
    /// The chunks, by offset.
    kept: BTreeMap<u64, Bytes>,
    /// The offsets of the chunks, oldest first.
    order: VecDeque<u64>,
    /// The offsets of the chunks that the requested slice spans. These chunks are never evicted, because a single value
    /// may span more than `limit` chunks.
    needed: RangeInclusive<u64>,
}

/// Loads a file and checks the checksum that it carries.
pub async fn load(disk: &dyn Disk, path: &Path) -> Result<Loaded, Failure> {
    let file = disk.open(path, Open::Read).await.map_err(|error| failed("open", path, error))?;
    let file_bytes = file.len().await.map_err(|error| failed("read", path, error))?;
    let mut sum = FileChecksum::default();
    let Parsed { state_machine, is_of_running_member, used_bytes, transaction } =
        parse(&file, file_bytes, path, &mut sum).await?;
    let unchecked = check_sum(&*file, path, sum, used_bytes, transaction).await?;
    Ok(Loaded { state_machine, is_of_running_member, unchecked })
}

/// Checks only the meta pages and the checksum. That needs little memory.
pub async fn verify(disk: &dyn Disk, path: &Path) -> Result<(), Failure> {
    let file = disk.open(path, Open::Read).await.map_err(|error| failed("open", path, error))?;
    let damaged = |reason: String| Failure::DamagedFile { path: path.to_owned(), reason };
    let mut reader = Reader::new(file.len().await.map_err(|error| failed("read", path, error))?);
    while reader.used_bytes() == 0 {
        if let Next::Bytes { offset, len } = reader.pull().map_err(|damage| damaged(damage.to_string()))? {
            let bytes = read_exactly(&*file, offset, len).await.map_err(|error| failed("read", path, error))?;
            reader.give(bytes);
        }
    }
    check_sum(&*file, path, FileChecksum::default(), reader.used_bytes(), reader.transaction()).await.map(drop)
}

/// Verifies the checksum stored in a file that detcd wrote. If the file is from an earlier release and stores none,
/// returns the computed checksum for [`Loaded::unchecked`].
async fn check_sum(
    file: &dyn File,
    path: &Path,
    sum: FileChecksum,
    used_bytes: u64,
    transaction: u64,
) -> Result<Option<[u8; Checksum::BYTES]>, Failure> {
    let damaged = |reason: String| Failure::DamagedFile { path: path.to_owned(), reason };
    Ok(match transaction {
        bbolt::TRANSACTION => {
            let [carried, computed] =
                sum.finish(file, used_bytes).await.map_err(|error| failed("read", path, error))?;
            if carried != [0; Checksum::BYTES] && carried != computed {
                return Err(damaged(format!("its checksum is {}, but it carries {}", hex(&computed), hex(&carried))));
            }
            Some(computed).filter(|_| carried != computed)
        }
        // This is the older of the two meta pages that detcd writes. It is in use only if the newer one is damaged,
        // because any change by etcd would have a higher transaction number.
        transaction if transaction + 1 == bbolt::TRANSACTION => {
            return Err(damaged("its newer meta page is not valid".to_owned()));
        }
        // etcd has written or changed the file. Parsing has checked its structure.
        _ => None,
    })
}

struct Parsed {
    state_machine: StateMachine,
    is_of_running_member: bool,
    /// See [`Reader::used_bytes`].
    used_bytes: u64,
    transaction: u64,
}

/// Parses a file. Three things happen at the same time: rows are parsed, the checksum of earlier chunks is computed,
/// and, if the parser has read the file in order so far, the next chunks are read ahead.
async fn parse(file: &Arc<dyn File>, file_bytes: u64, path: &Path, sum: &mut FileChecksum) -> Result<Parsed, Failure> {
    let failure = |error: ParseError| Failure::DamagedFile { path: path.to_owned(), reason: error.to_string() };
    let mut parser = Box::new(Parser::new(file_bytes, values::of(file.clone(), path)));
    let file = &**file;
    let mut last = None;
    let mut next: Vec<u64> = Vec::new();
    loop {
        let parsing = background::run(move || {
            let status = parser.run();
            (parser, status)
        });
        // Ignore errors while reading ahead. If the chunk turns out to be needed, it is read again and the error is
        // reported then.
        let read_ahead = |offset| async move { Some((offset, read_chunk(file, offset, file_bytes).await.ok()?)) };
        let reading = join_all(next.drain(..).map(read_ahead));
        let summing = async { sum.update() };
        let (status, read);
        ((parser, status), read, ()) = join3(parsing, reading, summing).await;
        let ParserStatus::Read(offset) = status.map_err(failure)? else { break };
        let chunks = &mut parser.chunks;
        if parser.reader.transaction() == bbolt::TRANSACTION {
            let share = (file_bytes / KEPT_DIVISOR / CHUNK_BYTES) as usize;
            chunks.limit = share.clamp(*OWN_CHUNKS_KEPT.start(), *OWN_CHUNKS_KEPT.end());
        }
        let is_in_order = last.is_some_and(|last| chunks.missing_after(last).next() == Some(offset));
        for (offset, chunk) in read.into_iter().flatten() {
            chunks.keep(offset, chunk);
        }
        if !chunks.kept.contains_key(&offset) {
            let chunk = read_chunk(file, offset, file_bytes).await;
            chunks.keep(offset, chunk.map_err(|error| failed("read", path, error))?);
        }
        last = Some(offset);
        if is_in_order {
            next.extend(chunks.missing_after(offset).take(CHUNKS_AHEAD.min(chunks.limit / 3)));
        }
        sum.add_chunks(&chunks.kept, parser.reader.used_bytes());
    }
    let Parser { reader, builder, transaction, chunks, .. } = *parser;
    let used_bytes = reader.used_bytes();
    sum.add_chunks(&chunks.kept, used_bytes);
    drop(chunks);
    let running = builder.written_while_running();
    let state_machine = background::run(move || builder.finish()).await;
    let state_machine = state_machine.map_err(|error| failure(error.into()))?;
    // Records without a key do not count as writes, because `etcdutl snapshot restore --bump-revision` adds one.
    let is_written = |from: Revision| state_machine.store.history(from).any(|record| !record.key().is_empty());
    let is_of_running_member = running.is_some_and(|revision| !is_written(Revision(revision.0 + 1)));
    Ok(Parsed { state_machine, is_of_running_member, used_bytes, transaction })
}

async fn read_chunk(file: &dyn File, offset: u64, file_bytes: u64) -> std::io::Result<Bytes> {
    read_exactly(file, offset, CHUNK_BYTES.min(file_bytes - offset) as usize).await
}

async fn read_exactly(file: &dyn File, offset: u64, len: usize) -> std::io::Result<Bytes> {
    let bytes = file.read_at(offset, len).await?;
    if bytes.len() != len {
        return Err(std::io::ErrorKind::UnexpectedEof.into());
    }
    Ok(bytes.into())
}

/// Computes the checksum of a file from the chunks that the parser reads, mostly in order.
#[derive(Default)]
struct FileChecksum {
    checksum: Checksum,
    /// The file offset up to which chunks are included in the checksum, or wait in `waiting` to be included.
    end: u64,
    waiting: Vec<Bytes>,
    /// The checksum that the file carries; zeros if it carries none.
    carried: [u8; Checksum::BYTES],
}

impl FileChecksum {
    /// Adds the next chunks of the file to the checksum. Stops at the first one that is not in `chunks`, or at
    /// `used_bytes`.
    fn add_chunks(&mut self, chunks: &BTreeMap<u64, Bytes>, used_bytes: u64) {
        while self.end < used_bytes
            && let Some(chunk) = chunks.get(&self.end)
        {
            self.add(chunk.clone(), used_bytes);
        }
    }

    fn add(&mut self, mut chunk: Bytes, used_bytes: u64) {
        chunk.truncate((used_bytes - self.end).min(CHUNK_BYTES) as usize);
        let is_first = self.end == 0;
        self.end += chunk.len() as u64;
        if is_first {
            self.carried.copy_from_slice(&chunk[CHECKSUM_PLACE]);
            self.waiting.extend([chunk.slice(..CHECKSUM_PLACE.start), Bytes::from_static(&[0; Checksum::BYTES])]);
            chunk = chunk.slice(CHECKSUM_PLACE.end..);
        }
        self.waiting.push(chunk);
    }

    fn update(&mut self) {
        self.waiting.drain(..).for_each(|chunk| self.checksum.update(&chunk));
    }

    /// Reads the chunks that the parser did not read in order. Returns the checksum that the file carries, and the
    /// computed one.
    async fn finish(mut self, file: &dyn File, used_bytes: u64) -> std::io::Result<[[u8; Checksum::BYTES]; 2]> {
        self.update();
        while self.end < used_bytes {
            let chunk = read_chunk(file, self.end, used_bytes).await?;
            self.add(chunk, used_bytes);
            self.update();
        }
        Ok([self.carried, self.checksum.bytes()])
    }
}

impl Parser {
    fn new(file_bytes: u64, values: Arc<dyn ValueFile>) -> Parser {
        Parser {
            reader: Reader::new(file_bytes),
            builder: Builder::default(),
            values,
            chunks: Chunks::new(file_bytes),
            transaction: 0,
        }
    }

    fn run(&mut self) -> Result<ParserStatus, ParseError> {
        loop {
            let next = self.reader.pull().map_err(|damage| ParseError::File(damage.to_string()))?;
            match next {
                Next::Bucket(_) => {}
                Next::Row { bucket, key, value, offset } => {
                    self.builder.row_at(bucket, key, value, Some((&self.values, offset)))?;
                }
                Next::End(totals) => {
                    self.transaction = totals.transaction;
                    return Ok(ParserStatus::End);
                }
                Next::Bytes { offset, len } => match self.chunks.slice(offset, len) {
                    Ok(bytes) => self.reader.give(bytes),
                    Err(missing) => return Ok(ParserStatus::Read(missing)),
                },
            }
        }
    }
}

impl Chunks {
    fn new(file_bytes: u64) -> Chunks {
        Chunks { file_bytes, limit: CHUNKS_KEPT, kept: BTreeMap::new(), order: VecDeque::new(), needed: 0..=0 }
    }

    /// Returns a slice of the file. If a chunk of it is not in memory, the error is that chunk's offset.
    fn slice(&mut self, offset: u64, len: usize) -> Result<Bytes, u64> {
        let chunk_of = |at: u64| at / CHUNK_BYTES * CHUNK_BYTES;
        assert!(len > 0 && offset + len as u64 <= self.file_bytes, "the reader stays within the file");
        let (first, last) = (chunk_of(offset), chunk_of(offset + len as u64 - 1));
        self.needed = first..=last;
        let chunk = |at: u64| self.kept.get(&at).ok_or(at);
        if first == last {
            let start = (offset - first) as usize;
            return Ok(chunk(first)?.slice(start..start + len));
        }
        let mut bytes = Vec::with_capacity(len);
        let mut at = first;
        while at <= last {
            let chunk = chunk(at)?;
            let start = offset.saturating_sub(at) as usize;
            let end = (chunk.len() as u64).min(offset + len as u64 - at) as usize;
            bytes.extend_from_slice(&chunk[start..end]);
            at += CHUNK_BYTES;
        }
        Ok(bytes.into())
    }

    fn missing_after(&self, offset: u64) -> impl Iterator<Item = u64> {
        let following = (offset + CHUNK_BYTES..self.file_bytes).step_by(CHUNK_BYTES as usize);
        following.filter(|offset| !self.kept.contains_key(offset))
    }

    /// Adds a chunk. If there are too many, drops the oldest that the requested slice does not need.
    fn keep(&mut self, offset: u64, chunk: Bytes) {
        while self.order.len() >= self.limit
            && let Some(at) = self.order.iter().position(|kept| !self.needed.contains(kept))
        {
            self.kept.remove(&self.order.remove(at).expect("it was just found"));
        }
        self.order.push_back(offset);
        self.kept.insert(offset, chunk);
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::{replica::Snapshot, types::Index};
    use parking_lot::Mutex;

    use super::*;
    use crate::{
        shared::testing::{Memory, snapshot, snapshot_with},
        storage::snapshots::SnapshotEncoder,
    };

    const PATH: &str = "/snap/db";

    fn memory(file: Vec<u8>) -> Memory {
        let memory = Memory::default();
        memory.files.lock().insert(PATH.into(), Arc::new(Mutex::new(file)));
        memory
    }

    fn sum(bytes: &[u8]) -> [u8; Checksum::BYTES] {
        let mut checksum = Checksum::default();
        checksum.update(bytes);
        checksum.bytes()
    }

    async fn file_of(snapshot: Snapshot) -> Vec<u8> {
        let (mut encoder, mut file) = (SnapshotEncoder::of(snapshot).await, Vec::new());
        while let Some(chunk) = encoder.next().await {
            file.extend_from_slice(&chunk);
        }
        file
    }

    /// All chunks of the value are needed at once.
    #[tokio::test]
    async fn a_value_larger_than_the_kept_chunks_is_loaded() {
        let value = Bytes::from(vec![b'v'; (CHUNKS_KEPT + 3) * CHUNK_BYTES as usize]);
        let few = || std::iter::repeat_n(Bytes::from_static(b"value"), 5_000);
        let file = file_of(snapshot_with(few().chain([value.clone()]).chain(few()))).await;
        let (chunks, memory) = (file.len().div_ceil(CHUNK_BYTES as usize), memory(file));
        let loaded = load(&memory, Path::new(PATH)).await.map_err(|failure| failure.to_string()).unwrap();
        assert_eq!(loaded.state_machine.store.get(b"key 5001").expect("the key exists").value_bytes(), value);
        let reads = memory.reads.lock().len();
        assert!(reads <= chunks + 3, "{reads} reads of {chunks} chunks");
    }

    #[test]
    fn chunks_that_are_read_ahead_never_replace_needed_ones() {
        let mut chunks = Chunks::new(300 * CHUNK_BYTES);
        chunks.keep(0, vec![1; CHUNK_BYTES as usize].into());
        assert_eq!(chunks.slice(CHUNK_BYTES - 1, 2), Err(CHUNK_BYTES));
        (100..300).for_each(|number| chunks.keep(number * CHUNK_BYTES, Bytes::new()));
        chunks.keep(CHUNK_BYTES, vec![2; CHUNK_BYTES as usize].into());
        assert_eq!(chunks.slice(CHUNK_BYTES - 1, 2).unwrap(), [1, 2][..]);
        assert_eq!(chunks.kept.len(), CHUNKS_KEPT);
    }

    #[tokio::test]
    async fn a_file_of_our_writer_is_read_only_once() {
        let file = file_of(snapshot(60_000)).await;
        let (chunks, expected) = (file.len().div_ceil(CHUNK_BYTES as usize), sum(&file));
        assert!(chunks > 2, "{chunks}");
        let memory = memory(file);
        let loaded = load(&memory, Path::new(PATH)).await.map_err(|failure| failure.to_string()).unwrap();
        assert_eq!(loaded.unchecked, Some(expected));
        assert_eq!(loaded.state_machine.applied(), Index(60_000));
        let mut reads = memory.reads.lock().clone();
        reads.sort();
        assert_eq!(reads, (0..chunks as u64).map(|chunk| chunk * CHUNK_BYTES).collect::<Vec<_>>());
    }

    /// The parser reads etcd's files in no particular order.
    #[tokio::test]
    async fn chunks_read_out_of_order_are_read_again_for_the_checksum() {
        let mut file: Vec<_> = (0..3 * CHUNK_BYTES + 5).map(|at| (at / 1_000) as u8).collect();
        let carried = [9; Checksum::BYTES];
        file[CHECKSUM_PLACE].copy_from_slice(&carried);
        let memory = memory(file.clone());
        let opened = memory.open(Path::new(PATH), Open::Read).await.unwrap();
        let (mut checksum, mut chunks) = (FileChecksum::default(), BTreeMap::new());
        for offset in [2 * CHUNK_BYTES, 0] {
            chunks.insert(offset, read_chunk(&*opened, offset, file.len() as u64).await.unwrap());
            checksum.add_chunks(&chunks, file.len() as u64);
            checksum.update();
        }
        memory.reads.lock().clear();
        let found = checksum.finish(&*opened, file.len() as u64).await.unwrap();
        file[CHECKSUM_PLACE].fill(0);
        assert_eq!(found, [carried, sum(&file)]);
        assert_eq!(*memory.reads.lock(), [CHUNK_BYTES, 2 * CHUNK_BYTES, 3 * CHUNK_BYTES]);
    }
}
