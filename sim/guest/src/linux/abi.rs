//! The types of the arguments and results of system calls.
use std::{io, ops::Add};

pub use self::Halt::{Errno, Refused};
use crate::Error;

/// The result of a system call: its return value, or the reason why it does not return one.
pub type Answer<T = i64> = Result<T, Halt>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Halt {
    /// The call fails with this `errno`, as it would on Linux.
    Errno(i32),
    /// The call fails with this `errno`, because the simulator lacks something that Linux has.
    Refused(i32),
    /// The call blocks. Its handler runs again from the start when the wait is over.
    Wait,
    /// The host cannot go on running the guest.
    Broken(Box<Error>),
}

impl From<Error> for Halt {
    fn from(error: Error) -> Halt {
        Halt::Broken(Box::new(error))
    }
}

impl From<io::Error> for Halt {
    /// Passes a host error on to the guest, unless it means that the host has reached a resource limit. The guest's
    /// program would be wrongly blamed for such an error.
    fn from(error: io::Error) -> Halt {
        let lost = |advice: &str| Error::Lost(format!("the host reports: {error}; {advice}")).into();
        match error.raw_os_error() {
            Some(libc::EMFILE | libc::ENFILE) => {
                lost("each file that a guest has written stays open, so raise `ulimit -Hn`")
            }
            Some(libc::ENOMEM | libc::ENOSPC) => lost("give the simulator more memory"),
            Some(libc::EAGAIN) => lost("raise the limit on processes, `ulimit -u`"),
            number => Errno(number.unwrap_or(libc::EINVAL)),
        }
    }
}

/// Fails with this `errno` unless the condition holds.
pub fn ensure(condition: bool, errno: i32) -> Answer<()> {
    if condition { Ok(()) } else { Err(Errno(errno)) }
}

/// The id of a process or a thread, as the guest sees it. A process has the id of its first thread.
pub type Pid = i32;

/// An address in the memory of a guest's process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address(pub u64);

impl Address {
    pub const NULL: Address = Address(0);

    pub fn is_null(self) -> bool {
        self == Address::NULL
    }
}

impl Add<usize> for Address {
    type Output = Address;

    fn add(self, bytes: usize) -> Address {
        Address(self.0.wrapping_add(bytes as u64))
    }
}

/// A file descriptor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fd(pub i32);

impl Fd {
    /// Stands for the working directory in calls such as `openat(2)`.
    pub const CWD: Fd = Fd(libc::AT_FDCWD);
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Flags(pub i32);

impl Flags {
    pub const NONE: Flags = Flags(0);

    /// Returns whether any of these flags is set.
    pub fn has(self, flags: i32) -> bool {
        self.0 & flags != 0
    }

    /// Fails with `EINVAL` if any other flag than these is set.
    pub fn only(self, known: i32) -> Answer<Flags> {
        ensure(!self.has(!known), libc::EINVAL).and(Ok(self))
    }
}

/// The type and the permissions of a file (see `inode(7)`).
#[derive(Debug, Clone, Copy)]
pub struct Mode(pub u32);

/// Returns `bits` if the condition holds, and no bits otherwise.
pub fn bits_if<T: Default>(condition: bool, bits: T) -> T {
    if condition { bits } else { T::default() }
}

/// Returns the bytes before the first zero.
pub fn until_zero(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Truncates or zero-pads `bytes` to `len`.
pub fn padded(bytes: &[u8], len: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes.resize(len, 0);
    bytes
}

/// Reads the field at this offset of a C struct. Fails with `EINVAL` if the struct is too short.
pub fn field<T: bytemuck::Pod>(bytes: &[u8], offset: usize) -> Answer<T> {
    let bytes = bytes.get(offset..).and_then(|rest| rest.get(..size_of::<T>()));
    bytes.map(bytemuck::pod_read_unaligned).ok_or(Errno(libc::EINVAL))
}

/// Returns the bytes of a C struct with these fields. Padding must be given as a field.
macro_rules! pack {
    ($($field:expr),+ $(,)?) => {
        [$(bytemuck::bytes_of(&$field)),+].concat()
    };
}
pub(crate) use pack;
