use super::*;
use crate::{
    image::Mask,
    limits::{self, Limits},
    replica::{
        Config, Output, bootstrap_log,
        test_driver::{config, initial_member, proposal_of, put},
    },
    types::Millis,
};

const BOUNDS: Bounds = Bounds { bytes: 1 << 20, time: Duration::from_secs(60) };
const VALUE: &[u8] = b"a value that is a secret; ";

/// The only member of a cluster, with its tape.
struct Recorded {
    replica: Replica,
    tape: Tape,
    now: Duration,
}

impl Recorded {
    fn new(mask: Option<Mask>) -> Recorded {
        // This limit makes each put a long command.
        let limits = Limits { step_work_max: 1, ..Limits::DEFAULT };
        let replica = Replica::new(Config { limits, ..config(1) }, bootstrap_log(&[initial_member(1)]));
        let mut recorded = Recorded { tape: Tape::new(&replica, BOUNDS, mask), replica, now: Duration::ZERO };
        recorded.wait(1);
        recorded
    }

    fn step(&mut self, input: Input) {
        let mut outputs = Vec::new();
        for input in [input, Input::InboxEmpty] {
            self.tape.before_step(&self.replica, &input, || self.now);
            let before = outputs.len();
            self.replica.step(input, &mut outputs);
            self.tape.after_step(&self.replica, &outputs[before..]);
        }
        for output in outputs {
            match output {
                Output::Persist(batch) if batch.sync => self.step(Input::Persisted(batch.id)),
                Output::Apply(command) => self.step(Input::Applied(command.apply())),
                _ => {}
            }
        }
    }

    fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds * 1_000 / limits::HEARTBEAT_MS {
            self.now += Duration::from_millis(limits::HEARTBEAT_MS);
            self.step(Input::Tick { now: Millis(self.now.as_millis() as u64) });
        }
    }

    fn put(&mut self, count: u64) {
        (0..count).for_each(|ticket| self.step(proposal_of(ticket, put("key".into(), VALUE.repeat(400).into()))));
    }

    fn recording(&self) -> Vec<u8> {
        let mut recording = Vec::new();
        self.tape.excerpt(Cause::Request, Duration::ZERO).write(&mut |bytes| recording.extend_from_slice(bytes));
        recording
    }
}

/// Replays a recording. Returns the final replica, the time that the inputs span, and the number of puts among them.
fn replay(recording: &[u8]) -> (Replica, Duration, usize) {
    let mut player = Player::new(recording).unwrap();
    let (mut times, mut puts) = (Vec::new(), 0);
    while let Some(Played { time, input, .. }) = player.next_input().unwrap() {
        times.push(time);
        puts += usize::from(matches!(input, Input::Propose(_)));
        player.step(input, &mut Vec::new()).unwrap();
    }
    (player.replica().clone(), times[times.len() - 1] - times[0], puts)
}

#[test]
fn a_tape_keeps_between_half_and_all_of_its_bounds_and_replays_to_the_same_state() {
    let mut recorded = Recorded::new(None);
    let (put_bytes, slack) = (VALUE.len() * 400, 3);
    recorded.put(200);
    for _ in 0..10 {
        recorded.put(17);
        let (replica, _, puts) = replay(&recorded.recording());
        assert!((BOUNDS.bytes / 2 / put_bytes - slack..=BOUNDS.bytes / put_bytes + slack).contains(&puts), "{puts}");
        assert_eq!(image::to_bytes(&replica), image::to_bytes(&recorded.replica));
    }
    recorded.wait(100);
    for _ in 0..10 {
        recorded.wait(7);
        let (_, time, puts) = replay(&recorded.recording());
        assert!((BOUNDS.time / 2..=BOUNDS.time).contains(&time) && puts == 0, "{time:?}");
    }
}

#[test]
fn an_excerpt_stays_whole_while_the_tape_uses_its_buffers_again() {
    let mut recorded = Recorded::new(None);
    recorded.tape.reserve();
    recorded.put(200);
    let (expected, excerpt) = (recorded.recording(), recorded.tape.excerpt(Cause::Request, Duration::ZERO));
    recorded.put(300);
    let mut late = Vec::new();
    excerpt.write(&mut |bytes| late.extend_from_slice(bytes));
    assert!(late == expected);
    assert_eq!(replay(&recorded.recording()).0.status(), recorded.replica.status());
}

#[test]
fn a_recording_without_values_has_none_and_reaches_the_same_revision() {
    for mask in [None, Some(Mask([1; 32]))] {
        let mut recorded = Recorded::new(mask.clone());
        recorded.put(200);
        let recording = recorded.recording();
        assert_eq!(recording.windows(VALUE.len()).any(|part| part == VALUE), mask.is_none());
        assert_eq!(replay(&recording).0.status(), recorded.replica.status());
    }
}

#[test]
fn each_cut_and_a_flipped_bit_in_each_byte_are_noticed() {
    let recording = Recorded::new(None).recording();
    for at in 0..recording.len() {
        let mut flipped = recording.clone();
        flipped[at] ^= 1 << (at % 8);
        assert!(Player::new(&flipped).is_err() && Player::new(&recording[..at]).is_err(), "at {at}");
    }
}

#[test]
fn another_format_is_refused_with_the_version_that_opens_it() {
    let error = Player::new(b"detcd recording 0 of 0.1.7\nwhatever follows").err().expect("it is refused");
    let expected = format!("it has format 0, and this version reads formats 1 to {FORMAT}; replay it with detcd 0.1.7");
    assert_eq!(error.to_string(), expected);
}

#[test]
fn a_replay_that_reaches_another_state_says_so() {
    let mut recorded = Recorded::new(None);
    recorded.put(1);
    let recording = recorded.recording();
    let mut player = Player::new(&recording).unwrap();
    let error = loop {
        let Played { input, .. } = player.next_input().unwrap().expect("it fails before the end");
        let input = if matches!(input, Input::Tick { .. }) { Input::InboxEmpty } else { input };
        if let Err(error) = player.step(input, &mut Vec::new()) {
            break error;
        }
    };
    assert!(matches!(error, RecordingError::OtherState { recorded, replayed, .. } if recorded != replayed));
}
