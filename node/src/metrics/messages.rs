//! Counts the messages of gRPC streams.

/// The size of the prefix of each message: one byte that says whether it is compressed, and four for its length.
const PREFIX_BYTES: usize = 5;

/// Finds the beginnings of messages in the bytes of a stream.
#[derive(Default)]
pub struct Messages {
    prefix: [u8; PREFIX_BYTES],
    prefix_len: usize,
    /// The number of bytes of the current message that are still to come.
    rest: usize,
}

impl Messages {
    /// Consumes the next bytes of the stream, and returns the number of message prefixes that they complete.
    pub fn count(&mut self, mut bytes: &[u8]) -> u64 {
        let mut count = 0;
        loop {
            let skipped = self.rest.min(bytes.len());
            self.rest -= skipped;
            bytes = &bytes[skipped..];
            let taken = (PREFIX_BYTES - self.prefix_len).min(bytes.len());
            self.prefix[self.prefix_len..][..taken].copy_from_slice(&bytes[..taken]);
            self.prefix_len += taken;
            bytes = &bytes[taken..];
            if self.prefix_len < PREFIX_BYTES {
                return count;
            }
            let [_, len @ ..] = self.prefix;
            (self.prefix_len, self.rest) = (0, u32::from_be_bytes(len) as usize);
            count += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_however_their_bytes_arrive() {
        let stream: Vec<u8> = [0_u32, 3, 1, 300]
            .iter()
            .flat_map(|len| [&[0][..], &len.to_be_bytes(), &vec![0xff; *len as usize]].concat())
            .collect();
        for size in 1..stream.len() {
            let mut messages = Messages::default();
            assert_eq!(stream.chunks(size).map(|bytes| messages.count(bytes)).sum::<u64>(), 4, "pieces of {size}");
        }
    }
}
