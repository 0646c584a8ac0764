//! Stands in for the scheduler, the kubelet of one node, and a provisioner of volumes. No container runs and no
//! PersistentVolume exists. Only the pods and the volume claims are updated.
//!
//! The kubelet reads the objects directly from the store, so it is never behind. It writes through the API.
use std::{collections::BTreeMap, sync::Arc, time::Duration};

use detcd_world::{
    executor::{self, SimTime},
    seed::Seed,
};
use http::{Method, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::{
    client::{Call, Client},
    objects::{NODE, Object},
};

/// The interval at which the kubelet looks for work.
const TICK: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy)]
pub struct PodTimes {
    /// The time that a pod takes to become ready, or to stop.
    pub start: Duration,
    /// The time after which a pod succeeds, unless its containers are always restarted.
    pub run: Duration,
}

/// Clones share their state.
#[derive(Clone)]
pub struct Kubelet {
    times: PodTimes,
    /// The pods and the volume claims by their keys.
    objects: Arc<Mutex<BTreeMap<String, Tracked>>>,
}

struct Tracked {
    object: Object,
    stage_entered_at: Duration,
    /// The last two bytes of a pod's IP address. No two objects have the same.
    host: u16,
}

/// The stage that a pod or a volume claim has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Unscheduled,
    Starting,
    RunningToCompletion,
    Stopping,
    WithoutVolume,
    /// A claim is not yet bound, or has asked for another size.
    Provisioning,
    Settled,
}

impl Kubelet {
    pub fn new(times: PodTimes) -> Kubelet {
        Kubelet { times, objects: Arc::default() }
    }

    pub fn observe(&self, object: &Object) {
        let mut objects = self.objects.lock();
        let before = objects.remove(&object.key);
        if !object.value.is_null() && matches!(object.resource(), "pods" | "persistentvolumeclaims") {
            let host = before.as_ref().map_or_else(|| free_host(&object.key, &objects), |before| before.host);
            let same = before.filter(|before| stage(&before.object) == stage(object));
            let stage_entered_at = same.map_or(SimTime::current().now(), |before| before.stage_entered_at);
            objects.insert(object.key.clone(), Tracked { object: object.clone(), stage_entered_at, host });
        }
    }

    /// Waits for an API server, and creates the node and the default storage class.
    ///
    /// # Errors
    /// Fails if the API server rejects one of them.
    pub async fn register(&self, client: &mut Client) -> Result<(), String> {
        let capacity = json!({ "cpu": "1000", "memory": "1000Gi", "pods": "10000" });
        let conditions = json!([{ "type": "Ready", "status": "True" }]);
        let node = json!({
            "metadata": { "name": NODE, "labels": { "kubernetes.io/hostname": NODE, "kubernetes.io/os": "linux" } },
            "status": { "capacity": capacity, "allocatable": capacity, "conditions": conditions },
        });
        let class = json!({
            "metadata": { "name": "standard", "annotations": { "storageclass.kubernetes.io/is-default-class": "true" } },
            "provisioner": "simulation",
            "allowVolumeExpansion": true,
        });
        let calls = [
            (Method::POST, "/api/v1/nodes".to_owned(), node),
            // The API server gives a new node a taint, which the controller of nodes would remove.
            (Method::PATCH, format!("/api/v1/nodes/{NODE}"), json!({ "spec": { "taints": null } })),
            (Method::POST, "/apis/storage.k8s.io/v1/storageclasses".to_owned(), class),
        ];
        for call in calls.map(|(method, path, body)| Call { method, path, body }) {
            loop {
                match client.call(&call).await {
                    Some((status, _)) if status.is_success() || status == StatusCode::CONFLICT => break,
                    Some((status, body)) if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS => {
                        return Err(format!("{} is answered with {}", call.path, String::from_utf8_lossy(&body)));
                    }
                    _ => executor::sleep(TICK).await,
                }
            }
        }
        Ok(())
    }

    pub async fn run(self, mut client: Client) {
        loop {
            executor::sleep(TICK).await;
            let keys: Vec<_> = self.objects.lock().keys().cloned().collect();
            for key in keys {
                let now = SimTime::current().now();
                let call = self.objects.lock().get(&key).and_then(|tracked| next_call(tracked, now, self.times));
                if let Some(call) = call {
                    client.call(&call).await; // If the call fails, the object stays in its stage until the next tick.
                }
            }
        }
    }
}

/// Derives an address from the key, so that a pod has the same one with and without faults.
fn free_host(key: &str, objects: &BTreeMap<String, Tracked>) -> u16 {
    let first = Seed(0).child(key, 0).0 as u16;
    let mut hosts = (0..=u16::MAX).map(|offset| first.wrapping_add(offset));
    hosts.find(|host| objects.values().all(|other| other.host != *host)).unwrap_or(first)
}

fn stage(object: &Object) -> Stage {
    let [metadata, spec, status] = ["metadata", "spec", "status"].map(|part| &object.value[part]);
    let is_being_deleted = !metadata["deletionTimestamp"].is_null();
    match object.resource() {
        "pods" if is_being_deleted && metadata["deletionGracePeriodSeconds"] != 0 => Stage::Stopping,
        _ if is_being_deleted => Stage::Settled,
        "pods" if !spec["schedulingGates"].is_null() => Stage::Settled,
        "pods" if spec["nodeName"].is_null() => Stage::Unscheduled,
        "pods" if status["phase"] == "Pending" => Stage::Starting,
        "pods" if status["phase"] == "Running" && spec["restartPolicy"] != "Always" => Stage::RunningToCompletion,
        "pods" => Stage::Settled,
        _ if spec["volumeName"].is_null() => Stage::WithoutVolume,
        _ if status["capacity"]["storage"] != spec["resources"]["requests"]["storage"] => Stage::Provisioning,
        _ => Stage::Settled,
    }
}

/// Returns the call that moves an object to its next stage, if it has waited long enough.
fn next_call(Tracked { object, stage_entered_at, host }: &Tracked, now: Duration, times: PodTimes) -> Option<Call> {
    let waited = now - *stage_entered_at;
    let [metadata, spec] = ["metadata", "spec"].map(|part| &object.value[part]);
    let (namespace, name) = metadata["namespace"].as_str().zip(metadata["name"].as_str())?;
    // The uid keeps a call from hitting a new object with the same name.
    let identity = json!({ "name": name, "uid": metadata["uid"] });
    let status = |status: Value| (Method::PATCH, "/status", json!({ "metadata": identity, "status": status }));
    let (method, subresource, body) = match stage(object) {
        Stage::Unscheduled => (Method::POST, "/binding", json!({ "metadata": identity, "target": { "name": NODE } })),
        Stage::Starting if waited >= times.start => status(pod_status(object, *host, true)),
        Stage::RunningToCompletion if waited >= times.run => status(pod_status(object, *host, false)),
        Stage::Stopping if waited >= times.start => {
            (Method::DELETE, "", json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": metadata["uid"] } }))
        }
        Stage::WithoutVolume => (
            Method::PATCH,
            "",
            json!({ "metadata": identity, "spec": { "volumeName": format!("{namespace}-{name}") } }),
        ),
        Stage::Provisioning => status(
            json!({ "phase": "Bound", "accessModes": spec["accessModes"], "capacity": spec["resources"]["requests"] }),
        ),
        _ => return None,
    };
    let path = format!("/api/v1/namespaces/{namespace}/{}/{name}{subresource}", object.resource());
    Some(Call { method, path, body })
}

/// Returns the status of a pod that runs, or that has succeeded.
fn pod_status(pod: &Object, host: u16, runs: bool) -> Value {
    let created_at = &pod.value["metadata"]["creationTimestamp"];
    let is_ready = if runs { "True" } else { "False" };
    let conditions =
        [("PodScheduled", "True"), ("Initialized", "True"), ("ContainersReady", is_ready), ("Ready", is_ready)];
    let conditions =
        conditions.map(|(kind, status)| json!({ "type": kind, "status": status, "lastTransitionTime": created_at }));
    let state = match runs {
        true => json!({ "running": { "startedAt": created_at } }),
        false => json!({ "terminated": { "exitCode": 0, "reason": "Completed" } }),
    };
    let containers = pod.value["spec"]["containers"].as_array().into_iter().flatten().map(|container| {
        json!({ "name": container["name"], "image": container["image"], "ready": runs, "started": runs, "state": state })
    });
    let [high, low] = host.to_be_bytes();
    json!({
        "phase": if runs { "Running" } else { "Succeeded" },
        "conditions": conditions.to_vec(),
        "containerStatuses": containers.collect::<Value>(),
        "podIP": format!("10.244.{high}.{low}"),
        "startTime": created_at,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_does_not_get_an_address_that_is_taken() {
        let mut objects = BTreeMap::new();
        let host = free_host("pods/a/b", &objects);
        let object = Object { key: "pods/a/c".into(), value: Value::Null };
        objects.insert(object.key.clone(), Tracked { object, stage_entered_at: Duration::ZERO, host });
        assert_ne!(free_host("pods/a/b", &objects), host);
    }

    #[test]
    fn a_pod_is_bound_and_runs_and_ends_at_its_times() {
        let times = PodTimes { start: Duration::from_secs(1), run: Duration::from_secs(5) };
        let mut pod = Object {
            key: "pods/a/b".into(),
            value: json!({ "metadata": { "namespace": "a", "name": "b" }, "status": { "phase": "Pending" } }),
        };
        let call = |pod: &Object, seconds| {
            let tracked = Tracked { object: pod.clone(), stage_entered_at: Duration::ZERO, host: 1 };
            next_call(&tracked, Duration::from_secs(seconds), times)
        };
        assert_eq!(call(&pod, 0).unwrap().path, "/api/v1/namespaces/a/pods/b/binding");
        pod.value["spec"] = json!({ "nodeName": NODE, "restartPolicy": "Never" });
        for (seconds, phase) in [(1, "Running"), (5, "Succeeded")] {
            assert_eq!(call(&pod, seconds - 1), None);
            pod.value["status"] = call(&pod, seconds).unwrap().body["status"].take();
            assert_eq!(pod.value["status"]["phase"], phase);
        }
        assert_eq!(call(&pod, 100), None);
        pod.value["metadata"]["deletionTimestamp"] = "2026-09-01T00:00:00Z".into();
        assert_eq!(call(&pod, 1).unwrap().method, Method::DELETE);
        pod.value["metadata"]["deletionGracePeriodSeconds"] = 0.into();
        assert_eq!(call(&pod, 1), None);
    }
}
