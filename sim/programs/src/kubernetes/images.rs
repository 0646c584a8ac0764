//! Finds the program that stands for an image, and tells whether each of these programs has really run.
use std::collections::{BTreeMap, BTreeSet};

use detcd_sim_core::scenario::programs::ProgramOptions;
use parking_lot::Mutex;

pub struct Images {
    programs: Vec<ProgramOptions>,
    /// The images of all containers so far.
    seen: Mutex<BTreeSet<String>>,
    /// For each program that has started, the number of its starts that have not failed at once.
    good_starts: Mutex<BTreeMap<String, u64>>,
}

impl Images {
    pub fn new(programs: Vec<ProgramOptions>) -> Images {
        Images { programs, seen: Mutex::default(), good_starts: Mutex::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.programs.is_empty()
    }

    /// If several programs match, the one with the longest `for_image` is meant.
    pub fn program_for(&self, image: &str) -> Option<&ProgramOptions> {
        self.seen.lock().insert(image.to_owned());
        self.programs.iter().filter(|it| it.is_for(image)).max_by_key(|it| it.for_image.as_ref().map(String::len))
    }

    pub fn has_started(&self, program: &str) {
        *self.good_starts.lock().entry(program.to_owned()).or_default() += 1;
    }

    pub fn has_failed_at_once(&self, program: &str) {
        self.good_starts.lock().entry(program.to_owned()).and_modify(|starts| *starts -= 1);
    }

    pub fn has_seen_pods(&self) -> bool {
        !self.seen.lock().is_empty()
    }

    /// Explains why the run says nothing about one of the programs.
    pub fn untested(&self) -> Option<String> {
        let seen = self.seen.lock();
        self.programs.iter().find_map(|program @ ProgramOptions { name, .. }| match self.good_starts.lock().get(name) {
            Some(1..) => None,
            Some(0) => Some(format!(
                "{name} has failed within a second of each of its starts; `--log programs=info` shows what it prints"
            )),
            None if seen.iter().any(|image| program.is_for(image)) => {
                Some(format!("no container of {name} has started; `--log programs=info` shows what its pod waits for"))
            }
            None => Some(format!(
                "{name} has not run, because no pod has had the image {:?}. The pods have had {:?}",
                program.for_image.as_deref().unwrap_or_default(),
                Vec::from_iter(&*seen)
            )),
        })
    }
}
