//! Fuzzes the reader of bbolt files. The files have no checksum, like those that etcd writes. The loaded state is
//! hashed, changed, and written again.
use std::sync::LazyLock;

use bytes::Bytes;
use detcd_core::{
    consensus::Entry,
    format::bbolt::{self, Next, Writer},
    state_machine::{
        StateMachine,
        backend::{Builder, View},
        command::{Command, LoggedCommand},
    },
    types::{Index, Revision, Term},
};
use detcd_world::seed::Draw;

use super::{Reader, mutate, requests};

pub static BACKEND: Reader = Reader {
    name: "backend",
    samples: LazyLock::new(|| vec![file(4, 0), file(7, 0), file(13, 0), file(4, 5)]),
    damage,
    read: |input| load(Bytes::copy_from_slice(input)).map(use_state).is_some(),
    excesses,
};

static COMMANDS: LazyLock<Vec<LoggedCommand>> = LazyLock::new(|| requests::entries().into_iter().map(decode).collect());

fn decode(entry: Entry) -> LoggedCommand {
    LoggedCommand::decode(entry.data).expect("the samples are valid")
}

fn apply(state: &mut StateMachine, command: LoggedCommand) {
    state.apply(Index(state.applied().0 + 1), state.applied_term().max(Term(2)), command, true);
}

/// Builds a bbolt file by applying `requests` requests, and then `large_puts` puts that need pages of their own.
fn file(requests: usize, large_puts: usize) -> Vec<u8> {
    let mut state = requests::run(requests::new_log(), []).expect("a new member starts").state_machine().clone();
    COMMANDS[..requests].iter().for_each(|command| apply(&mut state, command.clone()));
    for number in 0..large_puts {
        let mut put = COMMANDS[2].clone();
        if let Ok(Command::Put(put)) = &mut put.command {
            put.value = vec![0; 1_500 * number].into();
        }
        apply(&mut state, put);
    }
    Writer::new(View::new(state)).next_chunk(usize::MAX).expect("one chunk")
}

/// Corrupts a few bytes of the file, and occasionally truncates it. It picks places near nonzero bytes, because most of
/// a page is zeros.
fn damage(sample: &[u8], draw: &mut Draw) -> Vec<u8> {
    let mut file = sample.to_vec();
    for _ in 0..draw.one_of(&[1, 1, 2, 4]) {
        let used = std::iter::repeat_with(|| draw.below(file.len() as u64) as usize).find(|at| sample[*at] != 0);
        let at = used.expect("the search is endless") + draw.below(8) as usize;
        mutate::overwrite(&mut file, at.saturating_sub(4).min(sample.len() - 1), draw);
    }
    if draw.chance(2) {
        file.truncate(draw.below(sample.len() as u64) as usize);
    }
    file
}

fn load(file: Bytes) -> Option<StateMachine> {
    let (mut reader, mut builder) = (bbolt::Reader::new(file.len() as u64), Builder::default());
    loop {
        match reader.pull().ok()? {
            Next::Bytes { offset, len } => reader.give(file.slice(offset as usize..offset as usize + len)),
            Next::Bucket(_) => {}
            Next::Row { bucket, key, value, .. } => builder.row(bucket, key, value).ok()?,
            Next::End(_) => return builder.finish().ok(),
        }
    }
}

fn use_state(mut state: StateMachine) {
    // Apply commands only if the applied index is plausible, because a member refuses a snapshot that is ahead of its
    // log.
    if state.applied().0 < u64::from(u32::MAX) {
        COMMANDS[1..7].iter().for_each(|command| apply(&mut state, command.clone()));
    }
    let _ = state.store.hash(Revision(0)); // The revision may be compacted.
    View::new(state).hash();
}

/// Returns a file in which each page after the meta pages claims to extend over 16 TB.
fn excesses() -> Vec<Vec<u8>> {
    let mut file = file(4, 5);
    file.chunks_mut(4_096).skip(2).for_each(|page| page[12..16].fill(0xff));
    vec![file]
}
