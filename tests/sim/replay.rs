//! Tests `cargo sim replay` with the recordings that three real members wrote on another machine, when their leader
//! panicked under load.
//!
//! The recordings of every released format must stay replayable. After you have raised `flight::FORMAT`, add recordings
//! in the new format: `DETCD_REWRITE=1 cargo test --test it recordings::a_member_that_panics`.
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use detcd_tests::support::binaries::simulator;

/// Runs the simulator, and returns its exit code and everything that it prints.
fn cargo_sim(args: &[&str], dir: &Path) -> (Option<i32>, String) {
    let output = Command::new(simulator()).args(args).current_dir(dir).output().expect("it starts");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Returns a new folder with the recordings of this format.
fn folder(name: &str, format: u64) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = fs::remove_dir_all(&dir); // The folder may not exist.
    fs::create_dir_all(&dir).unwrap();
    let recordings = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("data/recordings/format-{format}"));
    for file in fs::read_dir(recordings).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), dir.join(file.file_name())).unwrap();
    }
    dir
}

#[test]
fn recordings_of_every_format_are_replayed_to_their_end() {
    for format in 1..=detcd_core::flight::FORMAT {
        let dir = folder("formats", format);
        let (_, text) = cargo_sim(&["replay", "m0.recording", "m1.recording", "m2.recording", "--runs", "runs"], &dir);
        for (words, count) in [("STOPS at the same input", 1), ("ends in the member's state", 2), (": holds (", 2)] {
            assert_eq!(text.matches(words).count(), count, "format {format}: {words}\n{text}");
        }
    }
}

#[test]
fn the_replay_stops_as_the_member_did_and_its_end_is_a_scenario() {
    let dir = folder("replay", 1);
    let line = "replay m0.recording m1.recording m2.recording --runs runs --scenario end.toml --at 100s";
    let (code, text) = cargo_sim(&line.split(' ').collect::<Vec<_>>(), &dir);
    assert_eq!(code, Some(1), "{text}");
    for (words, count) in
        [("STOPS at the same input", 1), ("ends in the member's state", 2), (": holds (", 2), ("\nn1: ended", 1)]
    {
        assert_eq!(text.matches(words).count(), count, "{words}\n{text}");
    }
    assert!(text.contains("--at 100.000000s is after the last event"), "{text}");
    let events = fs::read_to_string(dir.join("runs/replay-m0/events.txt")).unwrap();
    assert!(events.contains("n2 received: ") && events.contains("is asked for: put"), "{events}");
    assert!(dir.join("runs/replay-m0/page.html").exists());

    let (code, text) = cargo_sim(&["run", "end.toml", "--verbose", "--runs", "runs"], &dir);
    assert!(code == Some(0) && text.contains("(kill): 1 planned, 1 injected"), "{text}");
    let (code, text) = cargo_sim(&["shrink", "end.toml", "--inject-bug", "early-durable", "--time", "5s"], &dir);
    assert_eq!(code, Some(0), "{text}");
}

#[test]
fn a_wrong_file_is_named_with_what_to_do() {
    let dir = folder("replay-errors", 1);
    let whole = fs::read(dir.join("m1.recording")).unwrap();
    fs::write(dir.join("cut"), &whole[..whole.len() / 2]).unwrap();
    fs::write(dir.join("text"), "claim = 'A scenario.'").unwrap();
    fs::write(dir.join("later"), "detcd recording 999 of 9.0.0\n").unwrap();
    for (file, words) in [
        ("cut", "cut: it is damaged or cut off"),
        ("text", "text: it is not a recording"),
        ("later", "replay it with detcd 9.0.0"),
        ("missing", "missing: cannot be read"),
        ("m1.recording", "record the same member at the same time"),
    ] {
        let (code, text) = cargo_sim(&["replay", "m1.recording", file], &dir);
        assert!(code == Some(64) && text.contains(words), "{file}: {text}");
    }
    let (code, text) = cargo_sim(&["replay", "--scenario", "m1.recording", "m2.recording"], &dir);
    assert!(code == Some(64) && text.contains("the file exists"), "{text}");
    assert_eq!(fs::read(dir.join("m1.recording")).unwrap(), whole);
}
