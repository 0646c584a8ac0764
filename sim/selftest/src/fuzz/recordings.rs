//! Fuzzes flight recordings. They are read to their end, but no replica is stepped, because a replica trusts its own
//! state.
use std::{sync::LazyLock, time::Duration};

use detcd_core::{
    flight::{Bounds, Cause, Player, Tape},
    replica::Input,
};
use detcd_world::seed::Draw;

use super::{Reader, mutate, peers, requests};

pub static RECORDING: Reader = Reader { name: "recording", samples: LazyLock::new(samples), damage, read, excesses };

/// Makes one recording for each sample message. The recording begins with a replica that has handled that message, and
/// has the sample messages as its inputs.
fn samples() -> Vec<Vec<u8>> {
    let inputs: Vec<_> = peers::messages().into_iter().map(Input::Message).collect();
    let sample = |first: &Input| {
        let replica = requests::run(requests::new_log(), [first.clone()])?;
        let mut tape = Tape::new(&replica, Bounds { bytes: usize::MAX, time: Duration::MAX }, None);
        for input in &inputs {
            tape.before_step(&replica, input, Duration::default);
        }
        let mut bytes = Vec::new();
        tape.excerpt(Cause::Request, Duration::ZERO).write(&mut |part| bytes.extend_from_slice(part));
        Some(bytes)
    };
    inputs.iter().filter_map(sample).collect()
}

fn damage(sample: &[u8], draw: &mut Draw) -> Vec<u8> {
    let damaged = mutate::bytes(sample, draw);
    if draw.chance(50) { with_checksum(&damaged[..damaged.len().saturating_sub(4)]) } else { damaged }
}

fn with_checksum(bytes: &[u8]) -> Vec<u8> {
    [bytes, &crc32c::crc32c(bytes).to_le_bytes()].concat()
}

fn read(input: &[u8]) -> bool {
    let Ok(mut player) = Player::new(input) else { return false };
    loop {
        match player.next_input() {
            Ok(Some(_)) => {}
            end => return end.is_ok(),
        }
    }
}

/// Returns a recording whose first line is followed by a length field with the greatest possible value.
fn excesses() -> Vec<Vec<u8>> {
    let line = RECORDING.samples[0].split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
    vec![with_checksum(&[line, &[1], &[0xff; 9], &[1]].concat())]
}
