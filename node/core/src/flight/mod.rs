//! Flight recordings: a replica's most recent inputs, together with its state before the first of these inputs.
//!
//! A [`Tape`] keeps the inputs in bounded memory, and a [`Player`] replays them on a replica. A recording is:
//!
//! ```text
//! | "detcd recording FORMAT of VERSION\n" | Header | Replica | Frontier | Item ... | CRC-32C of all before: u32 LE |
//! ```
//!
//! Every later version begins its recordings with the same line. The parts after it are [images](crate::image).
//!
//! This module may use `consensus`, `replica` and the basic types.
mod player;
mod tape;
#[cfg(test)]
mod tests;

use core::time::Duration;

pub use self::{
    player::{Played, Player, RecordingError},
    tape::{Bounds, Excerpt, Segment, Tape},
};
use crate::{
    image,
    image::{Image, ImageError, Reader, Writer, image_by},
    replica::{Input, Replica},
    types::{Digest, Index, Revision, Term},
};

/// The format of the recordings that this version writes. This version also reads formats 1 to 4. An older format lacks
/// the fields that are marked as added later. Format 1 also has no `Frontier` and no previews.
pub const FORMAT: u64 = 5;
const FIRST_WORDS: &str = "detcd recording";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    /// The reason why the recording was written.
    pub cause: Cause,
    /// Whether the values of keys are masked in this recording.
    pub is_masked: bool,
    /// The number of inputs that the process handled before the first one in the recording.
    pub inputs_before: u64,
    /// The start of the recording's clock, as a duration since the Unix epoch. The times of inputs are relative to it.
    pub origin: Duration,
}

image!(Header { cause, is_masked, inputs_before, origin });
image_by!(for Duration, |time, out| out.number(time.as_micros() as u64), |bytes| bytes.number().map(Duration::from_micros));

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// An operator asked for the recording. The member kept running.
    Request,
    /// The member stopped with this error.
    Failure(String),
    /// The process panicked. `is_in_step` tells whether that happened while the replica handled the last input. If the
    /// recording omits the values of keys, `message` holds only the location in the source.
    Panic { message: String, is_in_step: bool },
}

image!(enum Cause { 0 => Request, 1 => Failure(error), 2 => Panic { message, is_in_step } });

/// A summary of a replica's state, used to check that a replay has not diverged from the recorded run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Mark {
    pub term: Term,
    pub committed: Index,
    pub applied: Index,
    pub revision: Revision,
    /// The digest of the state machine, or 0 if the recording masks the values of keys.
    pub digest: Digest,
}

image!(Mark { term, committed, applied, revision, digest });

impl Mark {
    pub fn of(replica: &Replica) -> Mark {
        let (term, committed) = replica.term_and_commit();
        let state_machine = replica.state_machine();
        let revision = state_machine.store.revision();
        Mark { term, committed, applied: state_machine.applied(), revision, digest: state_machine.digest() }
    }
}

enum Item {
    /// The time of the following inputs.
    Time(Duration),
    /// A summary of the replica's state after the preceding input. It is recorded only if it has changed.
    Mark(Mark),
    /// The long command that ends at this index finished. Its result is not recorded: a replay applies the command
    /// again.
    Applied(Index),
    /// The preview of the long command that ends at this index became ready. A replay computes the preview again.
    Previewed(Index),
    Input(Input),
}

/// The tag numbers that identify each kind of item and input in a recording. Items and inputs share one numbering.
mod kind {
    pub const TIME: u64 = 0;
    pub const MARK: u64 = 1;
    pub const APPLIED: u64 = 2;
    pub(crate) const INBOX_EMPTY: u64 = 3;
    pub(crate) const TICK: u64 = 4;
    pub const MESSAGE: u64 = 5;
    pub(crate) const UNREACHABLE: u64 = 6;
    pub(crate) const PROPOSE: u64 = 7;
    pub const CONF_CHANGE: u64 = 8;
    pub const TRANSFER: u64 = 9;
    pub const SNAPSHOT: u64 = 10;
    pub(crate) const SNAPSHOT_SENT: u64 = 11;
    pub const READ: u64 = 12;
    pub(crate) const PERSISTED: u64 = 13;
    pub const LEASE: u64 = 14;
    pub const WATCH: u64 = 15;
    pub(crate) const STOP: u64 = 16;
    pub(crate) const PREVIEWED: u64 = 17;
}

/// Saves a tag from the module `kind`, followed by the given fields.
macro_rules! save {
    ($out:ident, $kind:ident $(, $field:expr)*) => {{
        $out.number(kind::$kind);
        $($field.save($out);)*
    }};
}

fn save_time(time: Duration, out: &mut Writer<'_>) {
    save!(out, TIME, time);
}

fn save_mark(mark: Mark, out: &mut Writer<'_>) {
    save!(out, MARK, mark);
}

fn save_input(input: &Input, out: &mut Writer<'_>) {
    match input {
        Input::Applied(command) => save!(out, APPLIED, command.last()),
        Input::Previewed(command) => save!(out, PREVIEWED, command.last),
        Input::InboxEmpty => save!(out, INBOX_EMPTY),
        Input::Tick { now } => save!(out, TICK, now),
        Input::Message(message) => save!(out, MESSAGE, message),
        Input::Unreachable(member) => save!(out, UNREACHABLE, member),
        Input::Propose(proposal) => save!(out, PROPOSE, proposal),
        Input::ConfChange { ticket, trace, change, peers } => save!(out, CONF_CHANGE, ticket, trace, change, peers),
        Input::Transfer { ticket, to } => save!(out, TRANSFER, ticket, to),
        Input::Snapshot { message, snapshot } => save!(out, SNAPSHOT, message, snapshot),
        Input::SnapshotSent { to, delivered } => save!(out, SNAPSHOT_SENT, to, delivered),
        Input::Read { ticket } => save!(out, READ, ticket),
        Input::Persisted(batch) => save!(out, PERSISTED, batch),
        Input::Lease(request) => save!(out, LEASE, request),
        Input::Watch { stream, request } => save!(out, WATCH, stream, request),
        Input::Stop => save!(out, STOP),
    }
}

fn load_item(bytes: &mut Reader<'_>) -> Result<Item, ImageError> {
    Ok(Item::Input(match bytes.number()? {
        kind::TIME => return bytes.load().map(Item::Time),
        kind::MARK => return bytes.load().map(Item::Mark),
        kind::APPLIED => return bytes.load().map(Item::Applied),
        kind::PREVIEWED => return bytes.load().map(Item::Previewed),
        kind::INBOX_EMPTY => Input::InboxEmpty,
        kind::TICK => Input::Tick { now: bytes.load()? },
        kind::MESSAGE => Input::Message(bytes.load()?),
        kind::UNREACHABLE => Input::Unreachable(bytes.load()?),
        kind::PROPOSE => Input::Propose(bytes.load()?),
        kind::CONF_CHANGE => Input::ConfChange {
            ticket: bytes.load()?,
            trace: bytes.load()?,
            change: bytes.load()?,
            peers: bytes.load()?,
        },
        kind::TRANSFER => Input::Transfer { ticket: bytes.load()?, to: bytes.load()? },
        kind::SNAPSHOT => Input::Snapshot { message: bytes.load()?, snapshot: bytes.load()? },
        kind::SNAPSHOT_SENT => Input::SnapshotSent { to: bytes.load()?, delivered: bytes.load()? },
        kind::READ => Input::Read { ticket: bytes.load()? },
        kind::PERSISTED => Input::Persisted(bytes.load()?),
        kind::LEASE => Input::Lease(bytes.load()?),
        kind::WATCH => Input::Watch { stream: bytes.load()?, request: bytes.load()? },
        kind::STOP => Input::Stop,
        _ => return Err(ImageError("an unknown kind of input")),
    }))
}
