//! The features that each world lacks.
use detcd_history::Request;

use super::{Recovers, Scenario, fault_entry::Timing, world::World};
use crate::{faults::Effect, fields::Fields};

/// Reports a mistake if the scenario uses features that its world does not support.
pub(super) fn check(scenario: &Scenario, fields: &mut Fields) {
    if scenario.world == World::Fast {
        let lacking = lacking_in_fast_world(scenario).join("; ");
        if !lacking.is_empty() {
            fields
                .wrong("world", format!("the fast world does not have {lacking}; remove that, or set world = 'full'"));
        }
    } else if scenario.network.doubled_ppm > 0 {
        fields.wrong("world", "only the fast world has network.doubled_percent; remove that, or set world = 'fast'");
    }
}

fn lacking_in_fast_world(scenario: &Scenario) -> Vec<String> {
    let Scenario { cluster, network, workload, .. } = scenario;
    let is_of_node =
        |request: &Request| matches!(request, Request::Concurrency(_) | Request::Maintenance(_) | Request::Auth(_));
    let mix = workload.mix;
    let has = |kind| scenario.faults.iter().any(|entry| entry.fault.kind() == kind);
    let has_operator = has("replace_member") || has("transfer_leadership");
    let settings = [
        (scenario.recovers == Recovers::Quorum, "recovers = 'quorum'"),
        (cluster.spares > 0 && !has("random_operators"), "cluster.spares without random_operators"),
        (has_operator && has("random_operators"), "replace_member or transfer_leadership beside random_operators"),
        (cluster.upkeep != Default::default(), "cluster.upkeep"),
        (network.nodes.loss_ppm + network.clients.loss_ppm > 0, "network.loss_percent (it has the fault loss)"),
        (!scenario.programs.is_empty(), "programs"),
        (scenario.bounds.is_exact, "bounds.exact"),
        (cluster.signs_tokens, "cluster.jwt"),
        (cluster.is_monitored, "cluster.monitored"),
        (cluster.varies_flags, "cluster.vary_flags"),
        (cluster.recorded_bytes > 0, "cluster.recorded_bytes"),
        (workload.require_leader_percent > 0, "workload.require_leader_percent"),
        (workload.fragment_percent > 0, "workload.fragment_percent"),
        (workload.range_stream_percent > 0, "workload.range_stream_percent"),
        (workload.late_rate_percent != 100, "workload.late_rate_percent"),
        (workload.users > 0, "workload.users"),
        (workload.gateway_percent > 0, "workload.gateway_percent"),
        (
            mix.contest + mix.maintenance + mix.alarm + mix.rare > 0,
            "contest, maintenance, alarm and rare in workload.mix",
        ),
        (scenario.calls.iter().flatten().any(|call| is_of_node(&call.request)), "calls beyond keys and leases"),
    ];
    let settings = settings.into_iter().filter(|(is_set, _)| *is_set).map(|(_, what)| what.to_owned());
    let faults = scenario.faults.iter().filter_map(|entry| match entry.timing {
        Timing::When { .. } => Some(format!("`when`, as in the fault {}", entry.name)),
        _ if !entry.fault.effect().is_some_and(Effect::is_in_fast_world) => {
            Some(format!("the fault {} ({})", entry.fault.kind(), entry.fault.details()))
        }
        _ => None,
    });
    settings.chain(faults).collect()
}
