//! Reads a recording, and steps a replica through it.
use core::time::Duration;

use super::{FIRST_WORDS, FORMAT, Header, Item, Mark, load_item};
use crate::{
    image::{ImageError, Reader},
    replica::{Input, LongCommand, Output, Replica},
    types::{Digest, Index},
};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordingError {
    #[error("it is not a recording; expected a file that detcd --flight-recorder has written")]
    NoRecording,
    #[error("it has format {format}, and this version reads formats 1 to {FORMAT}; replay it with detcd {version}")]
    OtherFormat { format: u64, version: String },
    #[error("it is damaged or cut off, because its checksum is wrong; copy it again")]
    Checksum,
    #[error("it is not valid: {0}; replay it with the commit of detcd that has written it")]
    Invalid(#[from] ImageError),
    #[error("after input {input} the member was at {recorded:?}, but the replay is at {replayed:?}")]
    OtherState { input: u64, recorded: Mark, replayed: Mark },
    #[error("before input {input} the member began to apply a long command up to entry {last}, but the replay did not")]
    NoLongCommand { input: u64, last: Index },
}

pub struct Player<'a> {
    pub header: Header,
    replica: Replica,
    items: Reader<'a>,
    /// The next item, if it was read already.
    ahead: Option<Item>,
    long_commands: Vec<LongCommand>,
    inputs: u64,
    time: Duration,
    /// A summary of the recorded member's state after the last input.
    mark: Mark,
}

/// An input of the recording.
pub struct Played {
    /// The input's number, counted from 1 since the process started.
    pub number: u64,
    /// The time of the input, relative to [`Header::origin`].
    pub time: Duration,
    pub input: Input,
}

impl<'a> Player<'a> {
    pub fn new(recording: &'a [u8]) -> Result<Player<'a>, RecordingError> {
        let (format, version, body) = first_line(recording).ok_or(RecordingError::NoRecording)?;
        if !(1..=FORMAT).contains(&format) {
            return Err(RecordingError::OtherFormat { format, version: version.to_owned() });
        }
        let (body, crc) = body.split_last_chunk().ok_or(RecordingError::Checksum)?;
        if crc32c::crc32c(&recording[..recording.len() - crc.len()]) != u32::from_le_bytes(*crc) {
            return Err(RecordingError::Checksum);
        }
        let mut items = Reader::of_format(body, format);
        let (header, mut replica): (Header, Replica) = items.load()?;
        if format > 1 {
            replica.restore_frontier(items.load()?);
        }
        let (inputs, mark) = (header.inputs_before, Mark::of(&replica));
        Ok(Player {
            header,
            replica,
            items,
            ahead: None,
            long_commands: Vec::new(),
            inputs,
            time: Duration::ZERO,
            mark,
        })
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// A summary of the recorded member's state after the most recent input that it finished handling.
    pub fn mark(&self) -> Mark {
        self.mark
    }

    /// Returns the next recorded input, to be passed to [`Player::step`], or `None` at the end of the recording.
    pub fn next_input(&mut self) -> Result<Option<Played>, RecordingError> {
        while let Some(item) = self.next_item()? {
            let number = self.inputs.saturating_add(1);
            let input = match item {
                Item::Time(time) => {
                    self.time = time;
                    continue;
                }
                Item::Mark(_) => return Err(ImageError("a mark follows no input").into()),
                Item::Applied(last) => {
                    let at = self.long_commands.iter().position(|command| command.last() == last);
                    let at = at.ok_or(RecordingError::NoLongCommand { input: number, last })?;
                    Input::Applied(self.long_commands.remove(at).apply())
                }
                Item::Previewed(last) => {
                    let command = self.long_commands.iter_mut().find(|command| command.last() == last);
                    let previewed = command.and_then(LongCommand::preview);
                    Input::Previewed(previewed.ok_or(RecordingError::NoLongCommand { input: number, last })?)
                }
                Item::Input(input) => input,
            };
            self.inputs = number;
            return Ok(Some(Played { number, time: self.time, input }));
        }
        Ok(None)
    }

    fn next_item(&mut self) -> Result<Option<Item>, ImageError> {
        match self.ahead.take() {
            None if !self.items.is_empty() => load_item(&mut self.items).map(Some),
            ahead => Ok(ahead),
        }
    }

    /// Steps the replica, and checks that its new state matches the recorded one.
    ///
    /// # Panics
    /// Panics if the replica panics.
    pub fn step(&mut self, input: Input, out: &mut Vec<Output>) -> Result<(), RecordingError> {
        let before = out.len();
        self.replica.step(input, out);
        for output in &out[before..] {
            if let Output::Apply(command) = output {
                self.long_commands.push(command.clone());
            }
        }
        match self.next_item()? {
            Some(Item::Mark(mark)) => self.mark = mark,
            // There is no state to compare with: the recording may have been written before this step finished.
            None => return Ok(()),
            ahead => self.ahead = ahead,
        }
        let mark = Mark::of(&self.replica);
        let replayed = Mark { digest: if self.header.is_masked { Digest(0) } else { mark.digest }, ..mark };
        if replayed == self.mark {
            Ok(())
        } else {
            Err(RecordingError::OtherState { input: self.inputs, recorded: self.mark, replayed })
        }
    }
}

/// Parses the first line of a recording. Returns the format, the version, and the bytes after the line.
fn first_line(recording: &[u8]) -> Option<(u64, &str, &[u8])> {
    let end = recording.iter().take(100).position(|byte| *byte == b'\n')?;
    let (format, version) = str::from_utf8(&recording[..end]).ok()?.strip_prefix(FIRST_WORDS)?.split_once(" of ")?;
    Some((format.trim().parse().ok()?, version.trim(), &recording[end + 1..]))
}
