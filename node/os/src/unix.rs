//! Unix sockets, for clients and peers on the same machine: `unix:///run/etcd.sock`.
use std::{
    fs, io,
    os::unix::{fs::FileTypeExt, net::UnixStream},
    path::{Path, PathBuf},
};

pub struct UnixListener {
    listener: tokio::net::UnixListener,
    /// The socket's file, which is removed when the listener is dropped.
    path: PathBuf,
}

impl UnixListener {
    /// Binds the socket. A socket file that a dead process has left is replaced.
    pub fn new(path: &Path) -> io::Result<UnixListener> {
        if fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket()) {
            if UnixStream::connect(path).is_ok() {
                return Err(io::ErrorKind::AddrInUse.into());
            }
            fs::remove_file(path)?;
        }
        Ok(UnixListener { listener: tokio::net::UnixListener::bind(path)?, path: path.to_owned() })
    }

    pub async fn accept(&self) -> io::Result<tokio::net::UnixStream> {
        Ok(self.listener.accept().await?.0)
    }
}

impl Drop for UnixListener {
    fn drop(&mut self) {
        // If this fails, the next start replaces the file.
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_file_of_a_process_that_has_ended_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let listener = UnixListener::new(&path).unwrap();
        assert_eq!(UnixListener::new(&path).err().unwrap().kind(), io::ErrorKind::AddrInUse);
        drop(listener);
        assert!(!path.exists());
        fs::write(&path, "an ordinary file").unwrap();
        assert!(UnixListener::new(&path).is_err());
        assert!(path.exists());
    }
}
