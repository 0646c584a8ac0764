//! Terminates TLS on the machine of a program that calls Kubernetes, so that the simulator sees the calls.
use std::{
    io::{self, Read, Write},
    mem::MaybeUninit,
    net::SocketAddrV4,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use detcd_guest::{KeepAlive, Stream};
use rustls::ServerConnection;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::resender::Resender;

/// A connection that the program reads and writes as TLS, and whose other end gets plain text.
pub struct Terminated {
    plain: Box<dyn Stream>,
    tls: ServerConnection,
    /// The decrypted bytes that `plain` has not taken yet.
    unsent: Vec<u8>,
    /// The encrypted bytes that the program has not read yet.
    unread: Vec<u8>,
    has_peer_closed: bool,
    /// Set if the program is a test.
    resender: Option<Resender>,
}

impl Terminated {
    pub fn boxed(plain: Box<dyn Stream>, resender: Option<Resender>) -> Box<dyn Stream> {
        let mut tls = ServerConnection::new(detcd_kubernetes::tls::SERVER.clone()).expect("the settings are valid");
        tls.set_buffer_limit(None);
        Box::new(Terminated { plain, tls, unsent: Vec::new(), unread: Vec::new(), has_peer_closed: false, resender })
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let len = ready!(Pin::new(&mut self.plain).poll_write(cx, &self.unsent))?;
            self.unsent.drain(..len);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Terminated {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            this.resender.iter_mut().for_each(|resender| this.unsent.extend(resender.take_due(cx)));
            let _ = this.poll_send(cx)?; // The program can read while its request is still being sent.
            this.tls.write_tls(&mut this.unread)?;
            if !this.unread.is_empty() || this.has_peer_closed {
                let len = this.unread.len().min(into.remaining());
                into.put_slice(this.unread.drain(..len).as_slice());
                return Poll::Ready(Ok(()));
            }
            let mut space = [MaybeUninit::uninit(); 16 << 10];
            let mut arrived = ReadBuf::uninit(&mut space);
            ready!(Pin::new(&mut this.plain).poll_read(cx, &mut arrived))?;
            let passed = this.resender.as_mut().map(|resender| resender.receives(arrived.filled()));
            this.tls.writer().write_all(passed.as_deref().unwrap_or(arrived.filled()))?;
            if arrived.filled().is_empty() {
                this.has_peer_closed = true;
                this.tls.send_close_notify();
            }
        }
    }
}

impl AsyncWrite for Terminated {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_send(cx))?;
        let mut rest = bytes;
        while !rest.is_empty() && !this.has_peer_closed && this.tls.read_tls(&mut rest)? > 0 {
            // Like a server, this answers both an error and the program's goodbye with an alert, and then closes.
            this.has_peer_closed = !this.tls.process_new_packets().is_ok_and(|state| !state.peer_has_closed());
            let _ = this.tls.reader().read_to_end(&mut this.unsent); // It fails with `WouldBlock` after the last byte.
        }
        this.resender.iter_mut().for_each(|resender| resender.sends(&this.unsent));
        if this.has_peer_closed {
            this.tls.send_close_notify();
        }
        if this.tls.wants_write() {
            cx.waker().wake_by_ref();
        }
        let _ = this.poll_send(cx)?; // The next poll sends the rest.
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_send(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.plain).poll_shutdown(cx)
    }
}

impl Stream for Terminated {
    fn peer(&self) -> SocketAddrV4 {
        self.plain.peer()
    }

    fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_send(cx).map(drop)
    }

    fn poll_failure(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        self.plain.poll_failure(cx)
    }

    fn set_resets_at_close(&mut self, resets: bool) {
        self.plain.set_resets_at_close(resets);
    }

    fn set_keep_alive(&mut self, keep_alive: Option<KeepAlive>) {
        self.plain.set_keep_alive(keep_alive);
    }

    fn set_user_timeout(&mut self, timeout: Option<Duration>) {
        self.plain.set_user_timeout(timeout);
    }
}
