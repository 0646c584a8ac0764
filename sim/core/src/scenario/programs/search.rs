//! Reads the tables `[search]` and `[compare]`, with which a scenario needs neither faults nor checks.
use crate::fields::{Fields, spelling};

/// The kinds of faults that a search injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SearchedKind {
    HoldWatch,
    BatchWatch,
    BreakWatch,
    LoseAnswer,
    FailCall,
    Conflict,
    ExpireLease,
    Compact,
    Kill,
    Stop,
    PowerLoss,
    Pause,
    Partition,
    SlowFsync,
    FsyncError,
    IoError,
    DiskFull,
    Evict,
}

const SEARCHED_KINDS: [(&str, SearchedKind); 18] = [
    ("hold_watch", SearchedKind::HoldWatch),
    ("batch_watch", SearchedKind::BatchWatch),
    ("break_watch", SearchedKind::BreakWatch),
    ("lose_answer", SearchedKind::LoseAnswer),
    ("fail_call", SearchedKind::FailCall),
    ("conflict", SearchedKind::Conflict),
    ("expire_lease", SearchedKind::ExpireLease),
    ("compact", SearchedKind::Compact),
    ("kill", SearchedKind::Kill),
    ("stop", SearchedKind::Stop),
    ("power_loss", SearchedKind::PowerLoss),
    ("pause", SearchedKind::Pause),
    ("partition", SearchedKind::Partition),
    ("slow_fsync", SearchedKind::SlowFsync),
    ("fsync_error", SearchedKind::FsyncError),
    ("io_error", SearchedKind::IoError),
    ("disk_full", SearchedKind::DiskFull),
    ("evict", SearchedKind::Evict),
];

#[derive(Debug, Clone)]
pub struct Search {
    /// The programs that the faults hit.
    pub on: Vec<String>,
    /// The kinds of faults that are not injected.
    pub skip: Vec<SearchedKind>,
}

#[derive(Debug, Clone, Default)]
pub struct Compare {
    pub ignore: Vec<String>,
}

impl Search {
    /// Reads the table, if the scenario has it. `programs` may be attacked, and `default` are those that are.
    pub(super) fn read(fields: &mut Fields, programs: &[String], default: &[String]) -> Option<Search> {
        let doc = "With this table, which can be empty, the simulator finds the faults by itself. It first runs the \
                   programs without faults, to learn their calls, watches and files. The seeds from 1 on then each \
                   inject one fault at one of these places, and later seeds inject mixtures. Only the last six digits \
                   of a seed choose the faults, and seed 0 has none. `--dry-run` lists the faults. The scenario cannot \
                   have `faults` of its own, and `[compare]` is turned on if it has members.";
        let search = fields.table("search", doc, |fields| {
            let doc = "The faults hit these programs. The default is all of your programs or, if you have none, \
                       `controller-manager`.";
            let on = fields.texts("on", doc).unwrap_or(default.to_vec());
            if let Some(name) = on.iter().find(|name| !programs.contains(name)) {
                fields.wrong("on", format!("there is no program {name:?}; {}", spelling::advice(name, programs)));
            }
            let doc = "No faults of these kinds are injected. For example, list `kill` if your program keeps its \
                       progress only in memory.";
            let skip = fields.texts("skip", doc).unwrap_or_default();
            let kind_of = |word: &String| SEARCHED_KINDS.iter().find(|(name, _)| name == word).map(|(_, kind)| *kind);
            if let Some(kind) = skip.iter().find(|word| kind_of(word).is_none()) {
                let advice = spelling::advice(kind, &SEARCHED_KINDS.map(|(name, _)| name));
                fields.wrong("skip", format!("a search injects no {kind:?}; {advice}"));
            }
            Search { on, skip: skip.iter().filter_map(kind_of).collect() }
        });
        let search = Some(search).filter(|_| fields.is_set("search"))?;
        if search.on.is_empty() {
            fields.wrong("search", "there is no program that the faults could hit; add `[[programs]]`");
        } else if fields.is_set("faults") {
            fields.wrong("faults", "the seed chooses the faults because of [search]; remove one of the two");
        }
        Some(search)
    }
}

impl Compare {
    pub(super) fn read(fields: &mut Fields) -> Option<Compare> {
        let doc = "With this table, which can be empty, each run is compared with two runs without faults. The run \
                   fails if a key is created or deleted more often, or ends differently. It also fails if a program \
                   stops working, loses a watch or keeps making far more calls. Anything in which the two runs differ \
                   is left out, and so is any key that they still change in their recovery phase.";
        let compare = fields.table("compare", doc, |fields| {
            let doc = "The comparison leaves out the keys that begin with one of these texts, in which `*` stands for \
                       any characters other than `/`. To leave out only some fields, add a space and the start of \
                       their path, as in `workers/ attempts`.";
            Compare { ignore: fields.texts("ignore", doc).unwrap_or_default() }
        });
        Some(compare).filter(|_| fields.is_set("compare") || fields.is_set("search"))
    }
}
