//! Detects when the first bytes from a server, its greeting, have arrived. The kernel may accept a connection that the
//! member then closes unread. By waiting for the greeting, a client avoids sending a call on such a connection.
use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use detcd_node::runtime::host::Io;
use futures::channel::oneshot;
use tokio::io::{AsyncRead, ReadBuf};

struct Listening<R> {
    reader: R,
    greeted: Option<oneshot::Sender<()>>,
}

/// Wraps a connection, and returns a receiver for the greeting. The receiver gets an error if the connection is dropped
/// before anything has arrived.
pub fn listen(io: Io) -> (Io, oneshot::Receiver<()>) {
    let (reader, writer) = tokio::io::split(io);
    let (greeted, greeting) = oneshot::channel();
    (Box::new(tokio::io::join(Listening { reader, greeted: Some(greeted) }, writer)), greeting)
}

impl<R: AsyncRead + Unpin> AsyncRead for Listening<R> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.reader).poll_read(cx, buffer);
        if let Some(greeted) = self.greeted.take_if(|_| buffer.filled().len() > before) {
            let _ = greeted.send(()); // The call may have been abandoned.
        }
        polled
    }
}
