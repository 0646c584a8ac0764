//! Tests the statuses of stand-ins. The tests of pods that run need a simulator, and are in `tests/daemon/guests`.
use std::time::Duration;

use detcd_world::{
    executor::{Executor, SimTime},
    net::{NetParams, SimNet},
};

use super::*;
use crate::{Cache, json::condition};

struct NoImages;

impl Runtime for NoImages {
    fn has_image(&self, _: &str) -> bool {
        false
    }

    fn create(&self, _: SandboxConfig) -> Result<Rc<dyn Sandbox>, String> {
        unreachable!("a stand-in has no machine")
    }

    fn note(&self, _: &str) {}

    fn give_up(&self, why: String) {
        panic!("{why}");
    }
}

/// Runs a test with the pod `a/b`. It takes a second to start, and five to succeed.
fn with_pod(mut spec: Value, test: impl AsyncFnOnce(&Kubelet)) {
    spec["nodeName"] = NODE.into();
    Executor::new(1).block_on(async {
        let node = Node {
            runtime: Box::new(NoImages),
            cache: Cache::default().with("pods/a/b", json!({ "spec": spec })),
            net: SimNet::new(SimTime::current(), NetParams::default(), Seed(1), Arc::new(()))
                .sockets([10, 0, 1, 1].into()),
            start_time: Duration::from_secs(1),
            run_time: Duration::from_secs(5),
            wall: Duration::ZERO,
        };
        test(&Kubelet { node, pods: RefCell::default() }).await;
    });
}

impl Kubelet {
    /// Returns the pod's phase, its readiness and the state of its first container, after this many seconds.
    async fn after(&self, seconds: u32) -> String {
        for _ in 0..seconds * 10 {
            self.advance();
            executor::sleep(TICK).await;
        }
        let pod = json!({ "status": status::of_pod(&self.pods.borrow()["a/b"].borrow(), self.node.now()) });
        let (state, details) =
            pod["status"]["containerStatuses"][0]["state"].as_object().unwrap().iter().next().unwrap();
        let reason = details["reason"].as_str().unwrap_or(state);
        format!("{} {} {reason}", text(&pod["status"]["phase"]), text(&condition(&pod, "Ready")["status"]))
    }

    fn change(&self, part: &str, field: &str, value: Value) {
        let mut pod = (*self.node.cache.get("pods", "a", "b").unwrap()).clone();
        pod[part][field] = value;
        self.node.cache.clone().with("pods/a/b", pod);
    }
}

fn spec(restart_policy: &str) -> Value {
    json!({ "restartPolicy": restart_policy, "containers": [{ "name": "c", "image": "i" }] })
}

#[test]
fn the_pod_of_a_job_runs_and_ends_at_its_times() {
    let mut spec = spec("Never");
    spec["initContainers"] = json!([{ "name": "s", "image": "i", "restartPolicy": "Always" }]);
    with_pod(spec, async |kubelet| {
        assert_eq!(kubelet.after(1).await, "Pending False PodInitializing");
        assert_eq!(kubelet.after(5).await, "Running True running");
        assert_eq!(kubelet.after(1).await, "Running False Completed", "the sidecar has yet to stop");
        assert_eq!(kubelet.after(1).await, "Succeeded False Completed");
    });
}

#[test]
fn a_deleted_pod_gets_its_final_phase() {
    for (policy, seconds, expected) in [
        ("Always", 2, "Succeeded False Completed"),
        ("OnFailure", 2, "Failed False Error"),
        ("Always", 1, "Failed False ContainerStatusUnknown"),
    ] {
        with_pod(spec(policy), async |kubelet| {
            kubelet.after(seconds).await;
            kubelet.change("metadata", "deletionTimestamp", "1970-01-01T00:00:30Z".into());
            assert_eq!(kubelet.after(2).await, expected);
        });
    }
}

#[test]
fn a_pod_waits_for_its_secrets_and_its_gates() {
    let mut spec = spec("Always");
    spec["volumes"] = json!([{ "name": "v", "secret": { "secretName": "s" } }]);
    spec["readinessGates"] = json!([{ "conditionType": "Gate" }]);
    spec["containers"][0]["volumeMounts"] = json!([{ "name": "v" }]);
    spec["containers"][0]["env"] = json!([{ "valueFrom": { "secretKeyRef": { "name": "s", "key": "k" } } }]);
    with_pod(spec, async |kubelet| {
        assert_eq!(kubelet.after(3).await, "Pending False ContainerCreating");
        kubelet.node.cache.clone().with("secrets/a/s", json!({}));
        assert_eq!(kubelet.after(1).await, "Pending False CreateContainerConfigError");
        kubelet.node.cache.clone().with("secrets/a/s", json!({ "data": { "k": "" } }));
        assert_eq!(kubelet.after(1).await, "Running False running");
        kubelet.change("status", "conditions", json!([{ "type": "Gate", "status": "True" }]));
        assert_eq!(kubelet.after(1).await, "Running True running");
    });
}

#[test]
fn a_pod_fails_at_its_deadline() {
    let mut spec = spec("Always");
    spec["activeDeadlineSeconds"] = 3.into();
    with_pod(spec, async |kubelet| assert_eq!(kubelet.after(5).await, "Failed False Completed"));
}
