//! Stands in for the scheduler of a cluster with one node, and for a provisioner of volumes. No PersistentVolume
//! exists, so only the claims are updated.
use serde_json::{Value, json};

use crate::{
    cache::Cache,
    client::{Call, identity, path_of},
    json::{condition, is_being_deleted, items, name_of, namespace_of, text},
    objects::NODE,
};

pub const CLAIMS: &str = "persistentvolumeclaims";

/// Returns the calls that bind the claims and the pods which wait for that.
pub fn calls(cache: &Cache) -> Vec<Call> {
    let living = |prefix| cache.list(prefix).into_iter().filter(|object| !is_being_deleted(object));
    let claims = living(CLAIMS).filter_map(|claim| provision(&claim));
    claims.chain(living("pods/").filter_map(|pod| schedule(&pod, cache))).collect()
}

/// Returns the name of the claim of a pod's volume, if it has one.
pub fn claim_name(pod: &Value, volume: &Value) -> Option<String> {
    let ephemeral = volume.get("ephemeral").map(|_| format!("{}-{}", name_of(pod), text(&volume["name"])));
    volume["persistentVolumeClaim"]["claimName"].as_str().map(str::to_owned).or(ephemeral)
}

fn provision(claim: &Value) -> Option<Call> {
    let spec = &claim["spec"];
    if spec["volumeName"].is_null() {
        let volume = format!("{}-{}", namespace_of(claim), name_of(claim));
        let patch = json!({ "metadata": identity(claim), "spec": { "volumeName": volume } });
        return Some(Call::patch(path_of(CLAIMS, claim), patch));
    }
    let capacity = &spec["resources"]["requests"];
    let bound = || json!({ "phase": "Bound", "accessModes": spec["accessModes"], "capacity": capacity });
    (claim["status"]["capacity"]["storage"] != capacity["storage"]).then(|| Call::status(CLAIMS, claim, bound()))
}

fn schedule(pod: &Value, cache: &Cache) -> Option<Call> {
    let spec = &pod["spec"];
    if !spec["nodeName"].is_null() || !spec["schedulingGates"].is_null() {
        return None;
    }
    let obstacle = |name: String| match cache.get(CLAIMS, namespace_of(pod), &name) {
        None => Some(format!("persistentvolumeclaim {name:?} not found")),
        Some(claim) => is_being_deleted(&claim).then(|| format!("persistentvolumeclaim {name:?} is being deleted")),
    };
    let Some(why) = items(&spec["volumes"]).iter().filter_map(|it| claim_name(pod, it)).find_map(obstacle) else {
        let binding = json!({ "metadata": identity(pod), "target": { "name": NODE } });
        return Some(Call::post(path_of("pods", pod) + "/binding", binding));
    };
    let message = format!("0/1 nodes are available: {why}.");
    let waits = json!({ "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message });
    let is_news = condition(pod, "PodScheduled")["message"] != message;
    is_news.then(|| Call::status("pods", pod, json!({ "conditions": [waits] })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_bound_once_its_claim_exists() {
        let pod = json!({ "spec": { "volumes": [{ "persistentVolumeClaim": { "claimName": "data" } }] } });
        let cache = Cache::default().with("pods/a/b", pod);
        assert_eq!(calls(&cache)[0].body["status"]["conditions"][0]["reason"], "Unschedulable");
        let paths = calls(&cache.with("persistentvolumeclaims/a/data", json!({}))).into_iter().map(|call| call.path);
        let expected = ["/api/v1/namespaces/a/persistentvolumeclaims/data", "/api/v1/namespaces/a/pods/b/binding"];
        assert_eq!(Vec::from_iter(paths), expected);
    }
}
