//! Runs a flight recorder in a simulated member. The recording is replayed periodically, and the replay must end in the
//! member's current state.
use std::{borrow::Borrow, sync::Arc, time::Duration};

use detcd_core::{
    flight::{Bounds, Cause, Player, RecordingError},
    image::{self, Mask},
    replica::{Input, Output, Replica, Status, Work},
    state_machine::StateMachine,
};
use detcd_history::NodeNumber;
use detcd_node::driver::{
    Step,
    flight_recorder::{FlightRecorder, Recorded},
};
use detcd_world::{clock::SimClock, executor::SimTime, host::EPOCH};

/// The number of steps between two replays.
const STEPS: u64 = 499;
const TIME: Duration = Duration::from_secs(2);
/// The node whose flight recorder masks the values. Its recordings are only opened, not replayed.
const MASKED: NodeNumber = NodeNumber(3);

pub struct ProvenRecorder {
    recorded: Recorded,
    recorder: FlightRecorder,
    steps: u64,
}

impl ProvenRecorder {
    pub fn new(replica: Replica, bytes: usize, node: NodeNumber) -> ProvenRecorder {
        let clock = Arc::new(SimClock::new(SimTime::current(), EPOCH, 0));
        let mask = (node == MASKED).then_some(Mask([7; 32]));
        let recorder = FlightRecorder::new(Bounds { bytes, time: TIME }, mask, clock);
        ProvenRecorder { recorded: recorder.wrap(replica), recorder, steps: 0 }
    }

    /// Replays the recording, and checks that it ends in the member's state. `outputs` are the outputs of the last
    /// step.
    fn prove(&self, outputs: &[Output]) -> Result<(), RecordingError> {
        let mut recording = Vec::new();
        let excerpt = self.recorder.excerpt(|_| Cause::Request).expect("the member has started");
        excerpt.write(&mut |bytes| recording.extend_from_slice(bytes));
        let mut player = Player::new(&recording)?;
        // A masked recording is not replayed, because without values a compare may have a different result.
        if player.header.is_masked {
            return Ok(());
        }
        assert_eq!(play(&mut player)?.len(), outputs.len(), "a replay ends with other outputs");
        let is_same = image::to_bytes(player.replica()) == image::to_bytes(self.recorded.replica());
        assert!(is_same, "a replay ends in another state");
        play_beginning(&recording)
    }
}

/// Replays all inputs, and returns the outputs of the last one.
fn play(player: &mut Player<'_>) -> Result<Vec<Output>, RecordingError> {
    let mut outputs = Vec::new();
    while let Some(played) = player.next_input()? {
        outputs.clear();
        player.step(played.input, &mut outputs)?;
    }
    Ok(outputs)
}

/// Checks the handling of a truncated recording with a valid checksum. Wherever it was cut, it must be either refused
/// or replayed up to the cut. This complements the fuzzer, whose states are less varied than those of a run.
fn play_beginning(recording: &[u8]) -> Result<(), RecordingError> {
    let random = u32::from_le_bytes(*recording.last_chunk().expect("it ends with its checksum"));
    let beginning = &recording[..random as usize % recording.len()];
    let sealed = [beginning, &crc32c::crc32c(beginning).to_le_bytes()].concat();
    match Player::new(&sealed).and_then(|mut player| play(&mut player)) {
        Ok(_) | Err(RecordingError::Invalid(_) | RecordingError::NoRecording | RecordingError::Checksum) => Ok(()),
        Err(error) => Err(error),
    }
}

impl Borrow<Replica> for ProvenRecorder {
    fn borrow(&self) -> &Replica {
        self.recorded.replica()
    }
}

impl Step for ProvenRecorder {
    fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        let (before, is_snapshot) = (out.len(), matches!(input, Input::Snapshot { .. }));
        self.recorded.step(input, out);
        self.steps += 1;
        let has_ended = matches!(out.last(), Some(Output::Halt(_) | Output::Removed | Output::Stopped));
        if (self.steps.is_multiple_of(STEPS) || is_snapshot || has_ended)
            && let Err(error) = self.prove(&out[before..])
        {
            panic!("a recording does not replay: {error}");
        }
    }

    fn state_machine(&self) -> &StateMachine {
        self.recorded.state_machine()
    }

    fn status(&self) -> Status {
        self.recorded.status()
    }

    fn unfinished(&self) -> Option<Work> {
        self.recorded.unfinished()
    }

    fn slow_watches(&self) -> usize {
        self.recorded.slow_watches()
    }
}
