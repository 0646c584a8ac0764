//! What a socket has received and its program has not yet read.
use std::{
    collections::VecDeque,
    mem,
    rc::{Rc, Weak},
};

use super::{Socket, name::Name};
use crate::linux::{
    abi::Pid,
    files::File,
    wait::{READABLE, WRITABLE},
};

/// The room that a packet takes in addition to its bytes, as a `sk_buff` does in Linux.
const OVERHEAD_BYTES: usize = 768;

#[derive(Clone, Default)]
pub struct Packet {
    pub bytes: Vec<u8>,
    pub from: Option<Name>,
    pub sender: Sender,
    /// The files that a Unix socket passes on (`SCM_RIGHTS`).
    pub files: Vec<Rc<File>>,
    /// All other control messages.
    pub ancillary: Vec<Ancillary>,
}

/// A process and its user, as in a `ucred`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sender {
    pub pid: Pid,
    pub uid: u32,
    pub gid: u32,
}

/// A control message (see `cmsg(3)`).
#[derive(Clone)]
pub struct Ancillary {
    pub level: i32,
    pub kind: i32,
    pub data: Vec<u8>,
}

#[derive(Default)]
pub struct Inbox {
    packets: VecDeque<Packet>,
    /// The number of bytes of the first packet that have been read.
    consumed: usize,
    unread: usize,
    /// The sockets of this machine that wait for room.
    senders: Vec<Weak<Socket>>,
}

impl Inbox {
    pub fn is_empty(&self) -> bool {
        self.packets.is_empty()
    }

    /// Returns the number of unread bytes of each packet.
    pub fn lengths(&self) -> impl Iterator<Item = usize> {
        let mut consumed = self.consumed;
        self.packets.iter().map(move |packet| packet.bytes.len() - mem::take(&mut consumed))
    }

    /// Reads up to `len` bytes, or one whole packet if `len` is `None`. The read stops at a packet that carries file
    /// descriptors.
    pub fn take(&mut self, len: Option<usize>, is_peek: bool) -> Option<Packet> {
        let Packet { from, sender, ancillary, .. } = self.packets.front()?;
        let mut taken =
            Packet { from: from.clone(), sender: *sender, ancillary: ancillary.clone(), ..Packet::default() };
        let mut consumed = self.consumed;
        let mut finished = 0;
        for packet in &mut self.packets {
            let rest = &packet.bytes[consumed..];
            let part = len.map_or(rest.len(), |len| rest.len().min(len - taken.bytes.len()));
            taken.bytes.extend_from_slice(&rest[..part]);
            taken.files = if is_peek { packet.files.clone() } else { mem::take(&mut packet.files) };
            consumed = if part == rest.len() { 0 } else { consumed + part };
            finished += usize::from(part == rest.len());
            if len.is_none_or(|len| taken.bytes.len() == len) || !taken.files.is_empty() {
                break;
            }
        }
        if !is_peek {
            self.packets.drain(..finished);
            self.consumed = consumed;
            self.unread -= taken.bytes.len();
        }
        Some(taken)
    }
}

impl Socket {
    pub(super) fn deliver(&self, packet: Packet) {
        let mut inbox = self.inbox.borrow_mut();
        inbox.unread += packet.bytes.len();
        inbox.packets.push_back(packet);
        self.queue.wake(READABLE);
    }

    /// Returns how much of a buffer of this size is free. TCP merges small segments, so they have no overhead.
    pub(super) fn room(&self, buffer_bytes: usize) -> usize {
        let inbox = self.inbox.borrow();
        let overhead = if self.is_tcp() { 0 } else { inbox.packets.len() * OVERHEAD_BYTES };
        buffer_bytes.saturating_sub(inbox.unread + overhead)
    }

    /// Returns how many bytes the local socket `sender` may send to this socket now. If that is 0, `sender` is woken
    /// once there is room.
    pub(super) fn room_for(&self, sender: &Socket) -> usize {
        let own = if self.is_tcp() { self.buffer_bytes(libc::SO_RCVBUF) } else { 0 };
        let room = self.room(own + sender.buffer_bytes(libc::SO_SNDBUF));
        if room == 0 {
            self.wake_later(sender);
        }
        room
    }

    pub(super) fn wake_later(&self, sender: &Socket) {
        let senders = &mut self.inbox.borrow_mut().senders;
        senders.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&sender.me));
        senders.push(sender.me.clone());
    }

    pub(super) fn wake_senders(&self) {
        let senders = mem::take(&mut self.inbox.borrow_mut().senders);
        senders.iter().filter_map(Weak::upgrade).for_each(|sender| sender.queue.wake(WRITABLE));
    }

    pub(super) fn made_room(&self) {
        self.wake_senders();
        self.poll_remote();
    }
}
