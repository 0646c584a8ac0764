//! Describes a pod as the kubelet does. See `getPhase` in `kubelet_pods.go`, `status/generate.go`, and `TerminatePod`
//! in `status/status_manager.go`.
//!
//! The status is sent as a patch, in which null removes a field.
use std::time::Duration;

use detcd_world::seed::Seed;
use serde_json::{Value, json};

use super::{
    container::{Container, Role, State, Termination},
    pod::{Pod, Stage},
};
use crate::{
    balancer::ADDRESS,
    json::{condition, items, text, timestamp},
};

/// The exit code that containerd reports for a container whose machine has lost power.
pub const UNKNOWN_EXIT_CODE: i32 = 255;

/// The status of a condition, with its reason and its message.
#[derive(Clone, Default)]
struct Condition {
    holds: bool,
    reason: Option<&'static str>,
    message: Option<String>,
}

pub fn of_pod(pod: &Pod, now: Duration) -> Value {
    let conditions = conditions(pod).map(|(kind, Condition { holds, reason, message })| {
        let status = if holds { "True" } else { "False" };
        let old = Some(condition(&pod.object, kind)).filter(|old| old["status"] == status);
        let since = old.and_then(|old| old["lastTransitionTime"].as_str()).map_or(timestamp(now), str::to_owned);
        json!({ "type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": since })
    });
    let statuses = |is_regular: bool| {
        let containers = pod.containers.iter().filter(|it| (it.role == Role::Regular) == is_regular);
        let mut statuses = Vec::from_iter(containers.map(|container| of_container(pod, container)));
        // The kubelet sorts the regular containers by name (`normalizeStatus`).
        statuses.sort_by_key(|status| is_regular.then(|| text(&status["name"]).to_owned()));
        statuses
    };
    let mut status = json!({
        "phase": phase(pod),
        "conditions": conditions.to_vec(),
        "initContainerStatuses": statuses(false),
        "containerStatuses": statuses(true),
        "startTime": timestamp(pod.admitted_at),
    });
    for (field, address) in
        [("hostIP", *ADDRESS.ip())].into_iter().chain(pod.has_network.then_some(("podIP", pod.address)))
    {
        status[field] = address.to_string().into();
        status[format!("{field}s")] = json!([{ "ip": address.to_string() }]);
    }
    if pod.is_overdue {
        status["reason"] = "DeadlineExceeded".into();
        status["message"] = "Pod was active on the node longer than the specified deadline".into();
    }
    status
}

/// The final phase is reported only when no container runs any more, and then never changes.
fn phase(pod: &Pod) -> &str {
    match (text(&pod.object["status"]["phase"]), pod.stage) {
        (last @ ("Succeeded" | "Failed"), _) => last,
        (_, Stage::Finished) if !pod.is_overdue && pod.with_role(Role::Regular).all(Container::has_succeeded) => {
            "Succeeded"
        }
        (_, Stage::Finished) => "Failed",
        _ if pod.with_role(Role::Regular).all(|container| container.state.starts > 0) => "Running",
        _ => "Pending",
    }
}

fn conditions(pod: &Pod) -> [(&'static str, Condition); 5] {
    let plain = |holds| Condition { holds, ..Condition::default() };
    let unless = |reason, what: &str, is_wrong: &dyn Fn(&Container) -> bool| {
        let names = pod.containers.iter().filter(|it| is_wrong(it)).map(|it| text(&it.spec(&pod.object)["name"]));
        match Vec::from_iter(names).join(" ") {
            names if names.is_empty() => plain(true),
            names => {
                let message = format!("containers with {what} status: [{names}]");
                Condition { holds: false, reason: Some(reason), message: Some(message) }
            }
        }
    };
    let initialized = match phase(pod) {
        "Succeeded" => Condition { reason: Some("PodCompleted"), ..plain(true) },
        _ => unless("ContainersNotInitialized", "incomplete", &|container| is_incomplete(pod, container)),
    };
    let containers_ready = match phase(pod) {
        "Succeeded" => Condition { reason: Some("PodCompleted"), ..plain(false) },
        "Failed" => Condition { reason: Some("PodFailed"), ..plain(false) },
        _ => unless("ContainersNotReady", "unready", &|it| it.role != Role::Init && !it.state.is_ready),
    };
    let mut gates = items(&pod.object["spec"]["readinessGates"]).iter().map(|gate| text(&gate["conditionType"]));
    let ready = match gates.find(|gate| containers_ready.holds && condition(&pod.object, gate)["status"] != "True") {
        Some(gate) => {
            let message = format!("the status of pod readiness gate {gate:?} is not \"True\"");
            Condition { holds: false, reason: Some("ReadinessGatesNotReady"), message: Some(message) }
        }
        None => containers_ready.clone(),
    };
    [
        ("PodReadyToStartContainers", plain(pod.has_network && pod.stage != Stage::Finished)),
        ("Initialized", initialized),
        ("Ready", ready),
        ("ContainersReady", containers_ready),
        ("PodScheduled", plain(true)),
    ]
}

/// Whether the regular containers still wait for this one.
fn is_incomplete(pod: &Pod, container: &Container) -> bool {
    match container.role {
        _ if pod.with_role(Role::Regular).any(|regular| regular.state.starts > 0) => false,
        Role::Init => !container.has_succeeded(),
        Role::Sidecar => !container.state.has_started,
        Role::Regular => false,
    }
}

fn of_container(pod: &Pod, container: &Container) -> Value {
    let State { starts, image, running_since, has_started, is_ready, obstacle, ended, ended_before } = &container.state;
    let spec = container.spec(&pod.object);
    let is_finished = pod.stage == Stage::Finished;
    let is_initialized = !pod.containers.iter().any(|other| is_incomplete(pod, other));
    let (state, last) = match (running_since, obstacle) {
        (Some(since), _) => (json!({ "running": { "startedAt": timestamp(*since) } }), ended),
        (_, Some((reason, message))) if !is_finished => {
            (json!({ "waiting": { "reason": reason, "message": message } }), ended)
        }
        _ if ended.is_some() => (terminated(*ended), ended_before),
        _ if is_finished && (is_initialized || std::ptr::eq(container, &pod.containers[0])) => {
            let message = "The container could not be located when the pod was terminated";
            (
                json!({ "terminated": { "exitCode": 137, "reason": "ContainerStatusUnknown", "message": message } }),
                ended,
            )
        }
        _ if pod.containers[0].role == Role::Regular => {
            (json!({ "waiting": { "reason": "ContainerCreating" } }), ended)
        }
        _ => (json!({ "waiting": { "reason": "PodInitializing" } }), ended),
    };
    let mut status = json!({
        "name": spec["name"],
        "image": spec["image"],
        "state": state,
        "lastState": terminated(*last),
        "ready": if container.role == Role::Init { container.has_succeeded() } else { *is_ready },
        "started": has_started,
        "restartCount": starts.saturating_sub(1),
    });
    if *starts > 0 {
        let digest = |seed: Seed| format!("{:016x}", seed.0).repeat(4);
        let own = Seed(0).child(text(&pod.object["metadata"]["uid"]), 0).child(text(&spec["name"]), (*starts).into());
        status["image"] = image.as_str().into();
        status["imageID"] = format!("sha256:{}", digest(Seed(0).child(image, 0))).into();
        status["containerID"] = format!("simulation://{}", digest(own)).into();
    }
    status
}

fn terminated(termination: Option<Termination>) -> Value {
    let Some(Termination { exit_code, started_at, finished_at }) = termination else { return json!({}) };
    let reason = match exit_code {
        0 => "Completed",
        UNKNOWN_EXIT_CODE => "Unknown",
        _ => "Error",
    };
    let [started_at, finished_at] = [started_at, finished_at].map(timestamp);
    json!({ "terminated": { "exitCode": exit_code, "reason": reason, "startedAt": started_at, "finishedAt": finished_at } })
}
