//! Triggers are read and printed: those at the events of nodes, at writes to a store, and at operations on files.
use std::collections::BTreeSet;

use detcd_sim_core::monitor::trigger::{FileTrigger, Trigger, WriteTrigger, begins_with, event_names, matches_path};

#[test]
fn a_trigger_is_printed_as_it_was_read() {
    for text in [
        "conf_change_appended",
        "before fsync",
        "before fsync 2 after conf_change_appended",
        "after fsync 3 after fsync",
        "snapshot_installed 2",
    ] {
        assert_eq!(Trigger::parse(text).map(|trigger| trigger.to_string()), Ok(text.to_owned()));
    }
    assert_eq!(Trigger::parse("after serving").map(|trigger| trigger.to_string()), Ok("serving".to_owned()));
}

#[test]
fn error_messages_name_the_problem() {
    #[track_caller]
    fn check(text: &str, why: &str) {
        let error = Trigger::parse(text).expect_err("it has a mistake");
        assert!(error.contains(why), "{text}: {error}");
    }
    check("", "expected [before|after] EVENT");
    check("fsync", "before fsync, or after fsync");
    check("before serving", "the word before works only with fsync");
    check("fsink", "no event \"fsink\"");
    check("serving 0", "at least 1");
    check("serving 2 3", "unexpected \"3\"");
    check("serving after", "an event following the word after");
    check("serving after removed now", "unexpected \"now\"");
}

#[test]
fn triggers_know_every_node_event() {
    let source = include_str!("../../../node/core/src/event/mod.rs");
    let names = source.lines().filter_map(|line| line.trim().strip_prefix("NodeEvent::")?.split('"').nth(1));
    assert_eq!(event_names().collect::<BTreeSet<_>>(), names.collect::<BTreeSet<_>>());
}

#[test]
fn a_trigger_at_a_write_is_printed_as_it_was_read() {
    for text in [
        "before write",
        "after write 2",
        "after write 3 to a to b",
        "before delete 2 of a to b",
        "after create",
        "before read 2 of a",
    ] {
        assert_eq!(WriteTrigger::parse(text, "a").unwrap().unwrap().to_string(), text);
    }
    for text in ["write", "after write 0", "after write 1 2", "after delete to a", "at create"] {
        assert!(WriteTrigger::parse(text, "a").unwrap().is_err(), "{text}");
    }
    assert!(WriteTrigger::parse("after fsync", "a").is_none());
}

#[test]
fn a_trigger_at_a_file_is_printed_as_it_was_read() {
    for text in ["before fsync", "after rename 2", "after write_file 3 of a of b", "before truncate of wal/*"] {
        assert_eq!(FileTrigger::parse(text).unwrap().unwrap().to_string(), text);
    }
    for text in ["rename", "after fsync 0", "after rename to a", "before fsync 2 after serving"] {
        assert!(FileTrigger::parse(text).unwrap().is_err(), "{text}");
    }
    assert!(FileTrigger::parse("after write 2").is_none());
}

#[test]
fn a_pattern_matches_a_whole_path_or_everything_below_a_directory() {
    for pattern in ["", "data/", "data/*.log", "/machine/data/1.log", "./data/1.log", "*/*"] {
        assert!(matches_path("data/1.log", pattern), "{pattern}");
    }
    for pattern in ["data", "*.log", "data/*.l", "/data/"] {
        assert!(!matches_path("data/1.log", pattern), "{pattern}");
    }
}

#[test]
fn a_star_stands_for_a_part_of_one_segment() {
    assert!(begins_with("pods/a/web-0", "pods/*/web-") && begins_with("pods/a/größe", "pods/*/*e"));
    assert!(!begins_with("pods/a/b/web-0", "pods/*/web-") && !begins_with("pod", "pods"));
}
