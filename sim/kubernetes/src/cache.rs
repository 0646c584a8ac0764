//! Keeps the objects that the stand-ins read. They come directly from the store, so a stand-in is never behind.
use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use serde_json::Value;

use crate::objects::Object;

const KEPT: [&str; 12] = [
    "certificates.cert-manager.io",
    "clusterissuers.cert-manager.io",
    "configmaps",
    "customresourcedefinitions",
    "endpointslices",
    "issuers.cert-manager.io",
    "mutatingwebhookconfigurations",
    "persistentvolumeclaims",
    "pods",
    "secrets",
    "services",
    "validatingwebhookconfigurations",
];

/// Clones share their state.
#[derive(Clone, Default)]
pub struct Cache(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Arc<Value>>,
    version: u64,
    /// The [`Object::name`] of each namespace, by its key.
    namespaces: BTreeMap<String, String>,
}

impl Cache {
    pub fn observe(&self, object: &Object) {
        if object.resource() == "namespaces" && !object.value.is_null() {
            self.0.lock().namespaces.insert(object.key.clone(), object.name());
        } else if KEPT.contains(&object.resource()) {
            let State { objects, version, .. } = &mut *self.0.lock();
            *version += 1;
            match &object.value {
                Value::Null => objects.remove(&object.key),
                value => objects.insert(object.key.clone(), Arc::new(value.clone())),
            };
        }
    }

    /// Like [`Object::name`], but also replaces the random part of a generated namespace, as tests often create one.
    pub fn name_of(&self, object: &Object) -> String {
        let name = object.name();
        let [resource, _, own] = parts(&name);
        let namespace = parts(&object.key)[1];
        match self.0.lock().namespaces.get(&format!("namespaces/{namespace}")).filter(|_| !own.is_empty()) {
            Some(stable) => format!("{resource}/{}/{own}", parts(stable)[1]),
            None => name,
        }
    }

    /// Returns a number that changes whenever an object does.
    pub(crate) fn version(&self) -> u64 {
        self.0.lock().version
    }

    pub(crate) fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.0.lock().objects.get(&format!("{resource}/{namespace}/{name}")).cloned()
    }

    /// Returns the objects whose keys begin with a prefix such as `pods/` or `pods/default/`.
    pub(crate) fn list(&self, prefix: &str) -> Vec<Arc<Value>> {
        let state = self.0.lock();
        let listed = state.objects.range(prefix.to_owned()..).take_while(|(key, _)| key.starts_with(prefix));
        listed.map(|(_, object)| object.clone()).collect()
    }

    /// Adds an object, and takes its name and its namespace from the key.
    #[cfg(test)]
    pub(crate) fn with(self, key: &str, mut value: Value) -> Cache {
        for (field, part) in ["name", "namespace"].into_iter().zip(key.rsplit('/')) {
            value["metadata"][field] = part.into();
        }
        self.observe(&Object { key: key.into(), value });
        self
    }
}

/// Splits a key at its first two slashes.
fn parts(key: &str) -> [&str; 3] {
    let mut parts = key.splitn(3, '/');
    std::array::from_fn(|_| parts.next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_generated_namespace_is_random_in_the_names_of_its_objects() {
        let cache = Cache::default().with("namespaces/test-x7k2p", json!({ "metadata": { "generateName": "test-" } }));
        let name = |key: &str| cache.name_of(&Object { key: key.into(), value: json!({}) });
        assert_eq!(["pods/test-x7k2p/a", "pods/other/a"].map(name), ["pods/test-*/a", "pods/other/a"]);
    }
}
