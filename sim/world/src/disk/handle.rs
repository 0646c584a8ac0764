//! The disk as a process uses it: implements the node's [`Disk`] and [`File`].
use std::{
    future::Future,
    io,
    path::Path,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use detcd_node::runtime::host::{BoxFuture, Disk, File, Open};

use super::{
    Shared,
    queue::{Completion, DirOp, FileOp, HandleId, Reply},
    state::process_dead,
    tree::FileId,
};

/// One process's disk.
pub struct DiskHandle {
    pub shared: Arc<Shared>,
    pub epoch: u64,
}

impl DiskHandle {
    fn call(&self, op: DirOp) -> Operation {
        let completion = self.shared.with(|state, now| {
            if state.epoch == self.epoch {
                state.submit_dir_op(op, now)
            } else {
                Completion::completed(Err(process_dead()))
            }
        });
        Operation { shared: self.shared.clone(), epoch: self.epoch, file: None, completion }
    }

    fn change(&self, op: DirOp) -> BoxFuture<'_, io::Result<()>> {
        let operation = self.call(op);
        Box::pin(async { operation.await.map(drop) })
    }
}

impl Disk for DiskHandle {
    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.change(DirOp::CreateDirAll(dir.into()))
    }

    fn list<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<Vec<String>>> {
        let operation = self.call(DirOp::List(dir.into()));
        Box::pin(async {
            match operation.await? {
                Reply::Names(names) => Ok(names),
                _ => unreachable!("a list returns names"),
            }
        })
    }

    fn open<'a>(&'a self, path: &'a Path, how: Open) -> BoxFuture<'a, io::Result<Arc<dyn File>>> {
        let operation = self.call(DirOp::Open(path.into(), how));
        Box::pin(async move {
            let Reply::Opened(file, handle) = operation.await? else { unreachable!("an open returns a file") };
            let shared = self.shared.clone();
            Ok(Arc::new(FileHandle { shared, epoch: self.epoch, file, handle, how }) as Arc<dyn File>)
        })
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.change(DirOp::Rename(from.into(), to.into()))
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.change(DirOp::Remove(path.into()))
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.change(DirOp::SyncDir(dir.into()))
    }

    fn free<'a>(&'a self, _dir: &'a Path) -> BoxFuture<'a, io::Result<Option<u64>>> {
        Box::pin(async { Ok(self.shared.with(|state, _| state.reported_free())) })
    }
}

/// One open file of one process.
struct FileHandle {
    shared: Arc<Shared>,
    epoch: u64,
    file: FileId,
    handle: HandleId,
    how: Open,
}

impl FileHandle {
    fn call(&self, op: FileOp) -> Operation {
        let writes = !matches!(op, FileOp::Len | FileOp::Read { .. } | FileOp::Sync);
        let completion = self.shared.with(|state, now| {
            if state.epoch != self.epoch {
                Completion::completed(Err(process_dead()))
            } else if writes && self.how == Open::Read {
                Completion::completed(Err(io::ErrorKind::PermissionDenied.into()))
            } else {
                state.submit_file_op(self.file, op, now)
            }
        });
        Operation { shared: self.shared.clone(), epoch: self.epoch, file: Some(self.file), completion }
    }

    fn change(&self, op: FileOp) -> BoxFuture<'_, io::Result<()>> {
        let operation = self.call(op);
        Box::pin(async { operation.await.map(drop) })
    }
}

impl File for FileHandle {
    fn len(&self) -> BoxFuture<'_, io::Result<u64>> {
        let operation = self.call(FileOp::Len);
        Box::pin(async {
            match operation.await? {
                Reply::Length(len) => Ok(len),
                _ => unreachable!("a file returns its length"),
            }
        })
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Vec<u8>>> {
        let operation = self.call(FileOp::Read { offset, len });
        Box::pin(async {
            match operation.await? {
                Reply::Bytes(bytes) => Ok(bytes),
                _ => unreachable!("a read returns bytes"),
            }
        })
    }

    /// Meets the same faults as any other read, but takes no simulated time.
    fn read_now(&self, offset: u64, len: usize, out: &mut Vec<u8>) -> io::Result<()> {
        let bytes = self.shared.with(|state, now| {
            if state.epoch != self.epoch {
                return Err(process_dead());
            }
            state.effect_time = now;
            state.read(self.file, offset, len)
        })?;
        out.extend_from_slice(bytes.get(..len).ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        self.change(FileOp::Write { offset, data, sync: false })
    }

    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.change(FileOp::SetLen { len })
    }

    fn allocate(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.change(FileOp::Allocate { len })
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        self.change(FileOp::Sync)
    }

    fn write_sync(&self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        self.change(FileOp::Write { offset, data, sync: true })
    }
}

impl Drop for FileHandle {
    fn drop(&mut self) {
        self.shared.with(|state, _| {
            if state.epoch == self.epoch {
                state.close(self.file, self.handle);
            }
        });
    }
}

/// An operation in flight. It takes effect even if this future is dropped.
struct Operation {
    shared: Arc<Shared>,
    epoch: u64,
    /// The file in whose queue the operation is. `None` stands for the queue that all directories share.
    file: Option<FileId>,
    completion: Completion,
}

impl Future for Operation {
    type Output = io::Result<Reply>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Reply>> {
        let this = &*self;
        this.shared.with(|state, now| {
            match this.file {
                Some(file) => state.complete_due_file_ops(file, now),
                None => state.complete_due_dir_ops(now),
            }
            this.completion.with(|completion| {
                if let Some(reply) = completion.reply.take() {
                    return Poll::Ready(reply);
                }
                if !completion.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                    completion.waker = Some(cx.waker().clone());
                    completion.timer_at = None;
                }
                if completion.timer_at != Some(completion.due) {
                    completion.timer_at = Some(completion.due);
                    this.shared.time.wake_at(completion.due, cx.waker());
                }
                Poll::Pending
            })
        })
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        if self.file.is_some() {
            return;
        }
        // If the future of an `open` is dropped before it completes, the opened file must be closed here. Otherwise the
        // file would stay locked.
        self.shared.with(|state, _| {
            let reply = self.completion.with(|completion| {
                completion.abandoned = true;
                completion.reply.take()
            });
            if let Some(Ok(Reply::Opened(file, handle))) = reply
                && state.epoch == self.epoch
            {
                state.close(file, handle);
            }
        });
    }
}
