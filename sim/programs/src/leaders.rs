//! Learns from the lines that programs print which of a program's machines is its leader.
use std::{collections::BTreeMap, sync::Arc};

use detcd_history::{Event, Remark};
use detcd_sim_core::scenario::programs::{ProgramOptions, without_pod};
use parking_lot::Mutex;
use regex_lite::Regex;

use super::{host::Hosts, log::Log};

/// The leaders of one run, by the names of their programs. Clones share their state.
#[derive(Clone)]
pub struct Leaders {
    all: Arc<Mutex<BTreeMap<String, Leadership>>>,
    hosts: Hosts,
    log: Log,
}

struct Leadership {
    pattern: Regex,
    /// The names of the program's machines.
    machines: Vec<String>,
    has_pods: bool,
    leader: Option<String>,
}

impl Leaders {
    pub(super) fn new(hosts: Hosts, log: Log) -> Leaders {
        Leaders { all: Arc::default(), hosts, log }
    }

    pub(super) fn add(&self, program: &ProgramOptions) {
        let Some(pattern) = program.leader.as_deref().and_then(|pattern| Regex::new(pattern).ok()) else { return };
        let machines = (1..=program.count).map(|number| program.instance(number)).collect();
        self.all.lock().insert(
            program.name.clone(),
            Leadership { pattern, machines, has_pods: program.for_image.is_some(), leader: None },
        );
    }

    /// Returns the name of the machine that leads this program.
    pub(super) fn of(&self, program: &str) -> Option<String> {
        self.all.lock().get(program)?.leader.clone()
    }

    pub(super) fn read(&self, machine: &str, line: &str) {
        for Leadership { pattern, machines, has_pods, leader } in self.all.lock().values_mut() {
            let Some(groups) = pattern.captures(line) else { continue };
            let named = groups.iter().skip(1).flatten().next().map_or(machine, |group| group.as_str());
            let hosts = self.hosts.lock();
            let named = hosts.iter().find(|(_, address)| address.to_string() == named).map_or(named, |(name, _)| name);
            let pod = (*has_pods && groups.len() > 1).then(|| format!("{}:{named}", machines[0]));
            let named = pod.as_deref().unwrap_or(named);
            if machines.iter().any(|own| own == without_pod(named))
                && leader.replace(named.to_owned()).is_none_or(|old| old != named)
            {
                self.log.recorder().record(Event::Note { program: named.into(), text: Remark::Leads });
            }
        }
    }

    /// Forgets a leader that has said itself that it leads, because its process has ended.
    pub(super) fn ended(&self, machine: &str) {
        let mut all = self.all.lock();
        let own_claims = all.values_mut().filter(|leadership| leadership.pattern.captures_len() == 1);
        own_claims.for_each(|leadership| drop(leadership.leader.take_if(|leader| leader == machine)));
    }
}
