//! Programs that store data themselves, in scenarios without members.
mod disk_faults;
mod histories;
mod power_losses;
mod roles;

use super::{Report, Scenario, program, shell};

/// Writes a scenario without members, whose fault phase lasts eight seconds.
fn without_members(fields: &str) -> Scenario {
    Scenario::new(&format!("run_ms = 8_000\ncluster.nodes = 0\n{fields}"))
}

/// Writes a scenario with one of the stores of `specimen`, as the program `a`.
fn store(design_and_mistake: &str, more: &str) -> Scenario {
    without_members(&format!("{}{more}", program("a", &[&format!("store {design_and_mistake}")])))
}

/// Writes a scenario whose program `a` runs the script `first` at its first start, and `again` at each later start.
fn scripts(first: &str, again: &str, more: &str) -> Scenario {
    let script = format!("if [ -e started ]; then {again}; else : >started; sync; {first}; fi; exec sleep 999");
    without_members(&format!("{}{more}", shell("a", &script)))
}

fn sweep(scenario: &Scenario, seeds: &str) -> Report {
    scenario.sim(&["sweep", "in/scenario.toml", "--seeds", seeds])
}
