//! Reads and writes the memory of the current process, and records what the current call has exchanged with it.
use bytemuck::Pod;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Kernel;
use crate::linux::{
    abi::{Address, Answer, ensure, until_zero},
    clock::{Deadline, TimeFormat},
};

/// The number of bytes of a string that are read at a time.
const CHUNK_BYTES: usize = 512;

#[derive(Default)]
pub struct Exchange {
    /// A running hash of the bytes that the call has read or written.
    pub digest: u64,
    /// Descriptions of the data that the call's pointer arguments point to. The trace shows them instead of the
    /// addresses.
    pub shown: Vec<(Address, String)>,
}

impl Kernel {
    /// Adds bytes to the digest of the current call.
    pub fn note(&mut self, bytes: &[u8]) {
        self.exchange.digest = xxh3_64_with_seed(bytes, self.exchange.digest);
    }

    pub fn show(&mut self, address: Address, text: String) {
        self.exchange.shown.push((address, text));
    }

    fn read_into(&self, address: Address, bytes: &mut [u8]) -> Answer<()> {
        ensure(bytes.is_empty() || self.process().image.tracee.read(address, bytes) == bytes.len(), libc::EFAULT)
    }

    /// Reads an array. It is not added to the digest, because the padding of a struct may differ between two runs.
    pub fn get_all<T: Pod>(&self, address: Address, count: usize) -> Answer<Vec<T>> {
        let mut values = vec![T::zeroed(); count];
        self.read_into(address, bytemuck::cast_slice_mut(&mut values)).and(Ok(values))
    }

    /// Reads a value. It is not added to the digest.
    pub fn get<T: Pod>(&self, address: Address) -> Answer<T> {
        let mut value = T::zeroed();
        self.read_into(address, bytemuck::bytes_of_mut(&mut value)).and(Ok(value))
    }

    /// Reads a value, unless the address is null.
    pub fn get_optional<T: Pod>(&self, address: Address) -> Answer<Option<T>> {
        (!address.is_null()).then(|| self.get(address)).transpose()
    }

    /// Reads a string that ends with a zero. Fails with the given `errno` unless it is shorter than `max`.
    pub fn get_string(&mut self, address: Address, max: usize, too_long: i32) -> Answer<Vec<u8>> {
        let mut string = Vec::new();
        loop {
            let mut chunk = [0; CHUNK_BYTES];
            let len = self.process().image.tracee.read(address + string.len(), &mut chunk);
            let part = until_zero(&chunk[..len]);
            string.extend_from_slice(part);
            ensure(len > 0, libc::EFAULT)?;
            ensure(string.len() < max, too_long)?;
            if part.len() < len {
                self.note(&string);
                return Ok(string);
            }
        }
    }

    pub fn get_path(&mut self, address: Address) -> Answer<Vec<u8>> {
        let path = self.get_string(address, libc::PATH_MAX as usize, libc::ENAMETOOLONG)?;
        self.show(address, format!("{:?}", String::from_utf8_lossy(&path)));
        Ok(path)
    }

    pub fn get_time_ns(&mut self, address: Address, format: TimeFormat) -> Answer<u64> {
        let ns = format.decode(self.get(address)?)?;
        self.note(&ns.to_le_bytes());
        self.show(address, format!("{:?}", std::time::Duration::from_nanos(ns)));
        Ok(ns)
    }

    /// Reads the timeout of the current call, and returns its deadline. A null address means that there is none.
    pub fn get_timeout(&mut self, address: Address, format: TimeFormat) -> Answer<Option<Deadline>> {
        if address.is_null() {
            return Ok(None);
        }
        let ns = self.get_time_ns(address, format)?;
        Ok(Some(self.after(ns)))
    }

    /// Writes bytes that may differ between two runs, and so are not added to the digest.
    pub fn put_unhashed(&self, address: Address, bytes: &[u8]) -> Answer<()> {
        let tracee = &self.process().image.tracee;
        let write = || bytes.is_empty() || tracee.write(address, bytes);
        ensure(write() || (tracee.grow_stack(self.thread().real, address) && write()), libc::EFAULT)
    }

    pub fn put_bytes(&mut self, address: Address, bytes: &[u8]) -> Answer<()> {
        self.note(bytes);
        self.put_unhashed(address, bytes)
    }

    pub fn put<T: Pod>(&mut self, address: Address, value: T) -> Answer<()> {
        self.put_bytes(address, bytemuck::bytes_of(&value))
    }

    /// Writes a value, unless the address is null, as it is for a result that the caller does not want.
    pub fn put_optional<T: Pod>(&mut self, address: Address, value: T) -> Answer<()> {
        if address.is_null() { Ok(()) } else { self.put(address, value) }
    }
}
