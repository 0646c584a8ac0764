//! The fields `when` and `by` of a fault: the event at which it is injected.
use std::fmt;

use crate::{
    fields::Fields,
    monitor::{
        target::{Role, TARGETS, Target},
        trigger::{FileTrigger, Trigger, WriteTrigger},
    },
};

const WHEN_DOC: &str = "The fault is injected at the moment of an event on a member, of a program's write to etcd, or of \
    a program's operation on a file.\n\n\
    - An event has the format `[before|after] EVENT [COUNT] [after EVENT]`, for example `before fsync 2 after \
    conf_change_appended`.\n\
    - A write has the format `before|after write [COUNT] [to KEY]`, for example `after write 2 to jobs/`. Only the \
    writes to keys that begin with `KEY` count. `before` is the moment before the request leaves the machine, and \
    `after` is the moment before the program reads the answer.\n\
    - `before|after delete [COUNT] [of KEY]` counts only the calls that delete, and `create` only those that create a \
    Kubernetes object. `before|after read [COUNT] [of KEY]` counts the calls that get or list keys or objects.\n\
    - An operation on a file has the format `before|after OPERATION [COUNT] [of PATH]`, for example `before fsync of \
    data/*.log`. The operations are `fsync`, `write_file`, `truncate`, `create_file`, `rename` and `remove_file`. \
    `fsync` also stands for `fdatasync` and `msync`. \
    `PATH` is relative to `/machine`, `*` stands for any characters other than `/`, and a path that ends with `/` \
    stands for all files below it. In a scenario with members, `fsync` means that of a member, unless there is a \
    `PATH` or `by` names a program.";
const BY_DOC: &str = "This is the member on which the event in `when` must happen, or the program that must make the \
    write or the operation on a file. By default that is the fault's target. Set this field to let an event on one \
    machine start a fault on another.";
const FILE_CUE: &str = "expected before|after OPERATION [COUNT] [of PATH], with the operation fsync, write_file, \
    truncate, create_file, rename or remove_file";

/// The event at which a fault is injected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cue {
    /// A node reaches the trigger. `by` selects that node. Without `by`, the node that reaches it becomes the fault's
    /// target.
    Node { trigger: Trigger, by: Option<Target> },
    /// A program writes. If the fault targets that program, the machine that writes becomes its target.
    Write(WriteTrigger),
    /// A machine of the program `by` operates on a file. If the fault targets that program, this machine becomes its
    /// target.
    File { trigger: FileTrigger, by: String },
}

impl Cue {
    /// The value of the field `by`, for a fault that targets `on`.
    pub fn by(&self, on: &str) -> Option<String> {
        match self {
            Cue::Node { by, .. } => by.map(|by| by.to_string()),
            Cue::Write(trigger) => Some(trigger.program.clone()).filter(|program| program != Role::split(on).0),
            // With the program in `by`, an fsync cannot be mistaken for that of a member.
            Cue::File { by, .. } => Some(by.clone()),
        }
    }

    /// `on` is the program that the fault targets, and `programs` are the names of all programs and their machines.
    pub(super) fn read(fields: &mut Fields, on: Option<&str>, programs: &[String], has_members: bool) -> Option<Cue> {
        let when = fields.text("when", WHEN_DOC, false);
        let members = TARGETS.map(|(name, target)| (name, Some(target)));
        let by = fields.choice_or_name("by", BY_DOC, &members, None, programs);
        let when = when?;
        let program = match &by {
            Err(program) => Some(program.as_str()),
            Ok(None) => on,
            Ok(Some(_member)) => None,
        };
        let is_fsync = when.split_whitespace().take(2).any(|word| word == "fsync");
        let is_fsync_of_member = has_members && by.is_ok() && is_fsync && !when.contains(" of ");
        let file = FileTrigger::parse(&when).filter(|_| !is_fsync_of_member);
        let name = program.map_or("", |program| Role::split(program).0);
        let of_program = match file {
            Some(trigger) => Some(trigger.map(|trigger| Cue::File { trigger, by: name.to_owned() })),
            None if !has_members => Some(Err(FILE_CUE.into())),
            None => WriteTrigger::parse(&when, name).map(|trigger| trigger.map(Cue::Write)),
        };
        let cue = match (of_program, &by) {
            (Some(cue), _) => {
                // Without members, a target that is no program has been reported already.
                if program.is_none() && (has_members || by != Ok(None)) {
                    fields.wrong("by", "expected the program that writes, either here or in `on`");
                }
                cue
            }
            (None, Ok(Some(Target::Rolling)) | Err(_)) => {
                fields.wrong("by", "expected one node");
                return None;
            }
            (None, Ok(by)) => Trigger::parse(&when).map(|trigger| Cue::Node { trigger, by: *by }),
        };
        cue.inspect_err(|problem| fields.wrong("when", problem)).ok()
    }
}

/// Formats the value of the field `when`.
impl fmt::Display for Cue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cue::Node { trigger, .. } => trigger.fmt(f),
            Cue::Write(trigger) => trigger.fmt(f),
            Cue::File { trigger, .. } => trigger.fmt(f),
        }
    }
}
