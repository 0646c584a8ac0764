//! Reads the keys and values that the API server stores as objects.
use detcd_history::without_random_words;
use serde_json::Value;

/// The name of the only node.
pub const NODE: &str = "node";
const PREFIX: &str = "/registry/";
/// Only the API server itself needs these resources, or they are logs. They are left out of the history.
const HIDDEN: [&str; 8] = [
    "apiservices",
    "events",
    "flowschemas",
    "ipaddresses",
    "masterleases",
    "prioritylevelconfigurations",
    "ranges",
    "servicecidrs",
];
/// The objects of these resources record who has led or which states were passed, so any fault may change them.
const VOLATILE: [&str; 4] = ["controllerrevisions", "endpoints", "endpointslices", "leases"];
/// The resources that are stored under another name (`SpecialDefaultResourcePrefixes` in Kubernetes).
const STORED_NAMES: [(&str, &str); 5] = [
    ("services/specs/", "services/"),
    ("services/endpoints/", "endpoints/"),
    ("minions/", "nodes/"),
    ("ingress/", "ingresses/"),
    ("controllers/", "replicationcontrollers/"),
];
/// These fields count the versions of an object or tell how it came about, and not what it is.
const COUNTERS: [&str; 5] = ["uid", "resourceVersion", "generation", "observedGeneration", "managedFields"];
const COUNTING_ANNOTATIONS: [&str; 2] =
    ["deployment.kubernetes.io/revision", "deprecated.daemonset.template.generation"];

/// The API groups of Kubernetes itself whose names end with `.k8s.io`. Its other groups have no dot in their names.
const BUILT_IN_GROUPS: &str = "admissionregistration apiextensions apiregistration authentication authorization \
    certificates coordination discovery events flowcontrol.apiserver internal.apiserver networking node \
    rbac.authorization resource scheduling storage storagemigration";
/// Older operators elect their leader with a ConfigMap that has this annotation.
const LEADER_ANNOTATION: &str = "control-plane.alpha.kubernetes.io/leader";

/// Returns the name of a resource. A custom resource has its group in its name, as in `databases.example.com`, because
/// two groups may have the same plural.
pub fn resource_name(group: &str, plural: &str) -> String {
    let is_listed = |short: &str| BUILT_IN_GROUPS.split_whitespace().any(|name| name == short);
    let is_built_in = !group.contains('.') || group.strip_suffix(".k8s.io").is_some_and(is_listed);
    if is_built_in { plural.to_owned() } else { format!("{plural}.{group}") }
}

/// One version of an object.
#[derive(Debug, Clone)]
pub struct Object {
    /// The resource, the namespace if there is one, and the name, as in `pods/default/web-0`.
    pub key: String,
    /// The object. It is null if the object is deleted.
    pub value: Value,
}

impl Object {
    pub fn is_key(key: &str) -> bool {
        key.starts_with(PREFIX) || key == "compact_rev_key"
    }

    /// Reads a key of the store, with its value unless it is deleted. Returns `None` if the object is hidden.
    pub fn read(key: &str, value: Option<&[u8]>) -> Option<Object> {
        let key = key.strip_prefix(PREFIX)?;
        // A resource of a CustomResourceDefinition is stored below its group.
        let key = &match key.splitn(3, '/').collect::<Vec<_>>()[..] {
            [group, plural, rest] if group.contains('.') => format!("{}/{rest}", resource_name(group, plural)),
            _ => key.to_owned(),
        };
        let renamed =
            STORED_NAMES.iter().find_map(|(stored, name)| Some(format!("{name}{}", key.strip_prefix(stored)?)));
        let mut object = Object { key: renamed.unwrap_or(key.to_owned()), value: Value::Null };
        if HIDDEN.contains(&object.resource()) || object.key.starts_with("leases/kube-system/apiserver-") {
            return None;
        }
        object.value = value.and_then(|value| serde_json::from_slice(value).ok()).unwrap_or_default();
        if object.resource() == "customresourcedefinitions" {
            // The schemas are large, and no controller changes them. One that all versions share is stored apart.
            for path in ["/spec/versions", "/spec/validation"] {
                object.value.pointer_mut(path).map(Value::take);
            }
        }
        // With RBAC, the API server creates more than a hundred roles and bindings.
        object.value["metadata"]["labels"].get("kubernetes.io/bootstrapping").is_none().then_some(object)
    }

    pub fn resource(&self) -> &str {
        self.key.split('/').next().unwrap_or_default()
    }

    /// Returns the key with `*` in place of the random parts of the name.
    pub fn name(&self) -> String {
        const RANDOM_LEN: usize = 5;
        let metadata = &self.value["metadata"];
        // The pods of a StatefulSet have a `generateName` too, although their names are not generated.
        let has_index = metadata["labels"].get("statefulset.kubernetes.io/pod-name").is_some();
        let is_generated = metadata.get("generateName").is_some() && !has_index;
        match self.key.get(..self.key.len().saturating_sub(RANDOM_LEN)).filter(|_| is_generated) {
            Some(stem) => without_random_words(&format!("{stem}*")),
            None => without_random_words(&self.key),
        }
    }

    /// Whether the comparison and the search leave the object out.
    pub fn is_volatile(&self) -> bool {
        // Every cluster has these objects, so a fault at one of them would say nothing about the programs.
        let is_standard = self.key.starts_with("serviceaccounts/") && self.key.ends_with("/default")
            || self.key.ends_with("/kube-root-ca.crt")
            || self.key.strip_prefix("nodes/") == Some(NODE);
        let is_lease = self.value["metadata"]["annotations"].get(LEADER_ANNOTATION).is_some();
        is_standard || is_lease || VOLATILE.contains(&self.resource())
    }

    /// Returns the object without the fields that may differ after any fault. Each condition is reduced to its status,
    /// by its type, as in `status.conditions.Ready`.
    pub fn stable_fields(&self) -> Value {
        let mut value = self.value.clone();
        remove_counters(&mut value);
        if let Some(conditions) = value.pointer_mut("/status/conditions").filter(|it| it.is_array()) {
            let all = conditions.as_array().into_iter().flatten();
            *conditions = all.filter_map(|it| Some((it["type"].as_str()?, it["status"].clone()))).collect();
        }
        value
    }
}

/// Returns the `clientConfig` of a CustomResourceDefinition, which is stored in the form of `v1beta1` or of `v1`.
pub fn conversion_webhook(definition: &Value) -> Option<&Value> {
    let conversion = &definition["spec"]["conversion"];
    conversion.get("webhookClientConfig").or(conversion["webhook"].get("clientConfig"))
}

/// Returns the `resourceVersion` of each object in a part of a watch's body, which is JSON or protobuf. The API server
/// uses the revisions of the store as these versions.
pub fn revisions_in(bytes: &[u8]) -> Vec<i64> {
    /// The tags of `resourceVersion` and of the field after it, in the message `ObjectMeta`.
    const TAGS: [u8; 2] = [6 << 3 | 2, 7 << 3];
    let digits_at = |at: usize| match &bytes[at..] {
        [tag, len, rest @ ..] if *tag == TAGS[0] && rest.get(*len as usize) == Some(&TAGS[1]) && *len < b' ' => {
            Some(&rest[..*len as usize])
        }
        rest => rest.strip_prefix(br#""resourceVersion":""#)?.split(|byte| *byte == b'"').next(),
    };
    (0..bytes.len()).filter_map(|at| str::from_utf8(digits_at(at)?).ok()?.parse().ok()).collect()
}

fn remove_counters(value: &mut Value) {
    let is_counter = |name: &str| COUNTERS.contains(&name) || COUNTING_ANNOTATIONS.contains(&name);
    for path in ["/metadata", "/metadata/annotations", "/status"] {
        if let Some(Value::Object(fields)) = value.pointer_mut(path) {
            fields.retain(|name, _| !is_counter(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(key: &str, value: Value) -> Option<Object> {
        Object::read(key, Some(value.to_string().as_bytes()))
    }

    #[test]
    fn an_object_has_the_name_that_kubectl_shows() {
        let key = |stored| read(stored, json!({})).map(|object| object.key);
        assert_eq!(key("/registry/services/specs/default/db").unwrap(), "services/default/db");
        assert_eq!(key("/registry/example.com/databases/default/db").unwrap(), "databases.example.com/default/db");
        assert_eq!(key("/registry/minions/node").unwrap(), "nodes/node");
        assert_eq!(key("/registry/events/default/db.17a"), None);
    }

    #[test]
    fn the_events_of_a_watch_tell_their_revisions() {
        let json = br#"{"object":{"metadata":{"resourceVersion":"81"}}} {"resourceVersion":"92"} "resourceVersion":""#;
        assert_eq!(revisions_in(json), [81, 92]);
        assert_eq!(revisions_in(b"\x2a\x03uid\x32\x03107\x38\x00\x32\x0212\x40"), [107]);
    }

    #[test]
    fn only_a_generated_name_is_random() {
        let name = |key, metadata| read(key, json!({ "metadata": metadata })).unwrap().name();
        assert_eq!(name("/registry/pods/default/job-x7k2p", json!({ "generateName": "job-" })), "pods/default/job-*");
        let of_set = json!({ "generateName": "db-", "labels": { "statefulset.kubernetes.io/pod-name": "db-0" } });
        assert_eq!(name("/registry/pods/default/db-0", of_set), "pods/default/db-0");
    }

    #[test]
    fn the_schema_of_a_definition_does_not_count() {
        let definition = json!({ "spec": { "scope": "Cluster", "validation": { "a": 1 }, "versions": [{ "b": 2 }] } });
        let object = read("/registry/apiextensions.k8s.io/customresourcedefinitions/a.b.io", definition).unwrap();
        let expected = json!({ "spec": { "scope": "Cluster", "validation": null, "versions": null } });
        assert_eq!(object.stable_fields(), expected);
    }

    #[test]
    fn the_order_and_the_wording_of_conditions_do_not_count() {
        let conditions = json!([{ "type": "Ready", "status": "True", "message": "since a moment" }]);
        let pod = json!({ "metadata": { "uid": "1", "name": "a" }, "status": { "conditions": conditions } });
        let expected = json!({ "metadata": { "name": "a" }, "status": { "conditions": { "Ready": "True" } } });
        assert_eq!(read("/registry/pods/default/a", pod).unwrap().stable_fields(), expected);
    }
}
