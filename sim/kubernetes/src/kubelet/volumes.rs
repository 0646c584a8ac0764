//! Finds out what each volume of a pod contains.
use std::collections::BTreeMap;

use detcd_guest::{ProjectedFile, Projection};
use serde_json::Value;

use super::{
    references::{Holder, References},
    runtime::VolumeSource,
};
use crate::{
    json::{items, namespace_of, text},
    scheduler::{CLAIMS, claim_name},
};

/// The tokens of a pod's service account, by their audiences.
pub type Tokens = BTreeMap<String, String>;

/// Returns the volumes that a container mounts. The kubelet ignores the others.
pub fn mounted(pod: &Value) -> impl Iterator<Item = &Value> {
    items(&pod["spec"]["volumes"]).iter().filter(|volume| {
        let containers = ["initContainers", "containers"].into_iter().flat_map(|list| items(&pod["spec"][list]));
        containers.flat_map(|it| items(&it["volumeMounts"])).any(|mount| mount["name"] == volume["name"])
    })
}

/// Returns the audiences of the tokens that a pod mounts. An empty one stands for the API server.
pub fn audiences(pod: &Value) -> impl Iterator<Item = &str> {
    let sources = mounted(pod).flat_map(|volume| items(&volume["projected"]["sources"]));
    sources.filter_map(|source| Some(text(&source.get("serviceAccountToken")?["audience"])))
}

/// Returns `None` for a kind of volume that is not simulated. Fails if an object is missing.
pub fn source(references: References, tokens: &Tokens, volume: &Value) -> Result<Option<VolumeSource>, String> {
    if let Some(name) = claim_name(references.pod, volume) {
        let claim = references.cache.get(CLAIMS, namespace_of(references.pod), &name);
        let claim =
            claim.filter(|it| it["status"]["phase"] == "Bound").ok_or(format!("the claim {name:?} is not bound"))?;
        return Ok(Some(VolumeSource::Persistent(text(&claim["metadata"]["uid"]).into())));
    }
    let projector = |settings| Projector { references, tokens, settings, files: Projection::new() };
    let single = ["secret", "configMap", "downwardAPI"].into_iter().find_map(|kind| volume.get(kind));
    Ok(Some(match single {
        Some(settings) => projector(settings).project(std::slice::from_ref(volume))?,
        _ if let Some(settings) = volume.get("projected") => {
            projector(settings).project(items(&settings["sources"]))?
        }
        _ if let Some(empty) = volume.get("emptyDir") => {
            VolumeSource::Empty { is_in_memory: empty["medium"] == "Memory" }
        }
        _ if let Some(path) = volume["hostPath"]["path"].as_str() => VolumeSource::Persistent(path.into()),
        _ => return Ok(None),
    }))
}

struct Projector<'a> {
    references: References<'a>,
    tokens: &'a Tokens,
    /// The table that has the `defaultMode`.
    settings: &'a Value,
    files: Projection,
}

impl Projector<'_> {
    fn project(mut self, sources: &[Value]) -> Result<VolumeSource, String> {
        for source in sources {
            for (field, holder) in [("secret", Holder::Secret), ("configMap", Holder::ConfigMap)] {
                source.get(field).map_or(Ok(()), |reference| self.add_data(holder, reference))?;
            }
            for item in items(&source["downwardAPI"]["items"]) {
                self.add(text(&item["path"]), item, self.references.downward(item, &Value::Null).into());
            }
            if let Some(item) = source.get("serviceAccountToken") {
                let token = self.tokens.get(text(&item["audience"])).cloned().unwrap_or_default();
                self.add(text(&item["path"]), item, token.into());
            }
        }
        Ok(VolumeSource::Projected(self.files))
    }

    fn add_data(&mut self, holder: Holder, reference: &Value) -> Result<(), String> {
        let chosen = items(&reference["items"]);
        for (key, bytes) in self.references.data(holder, reference)?.into_iter().filter(|_| chosen.is_empty()) {
            self.add(&key, &Value::Null, bytes);
        }
        for item in chosen {
            if let Some(bytes) = self.references.datum(holder, reference, text(&item["key"]))? {
                self.add(text(&item["path"]), item, bytes);
            }
        }
        Ok(())
    }

    fn add(&mut self, path: &str, item: &Value, bytes: Vec<u8>) {
        let mode = item["mode"].as_u64().or(self.settings["defaultMode"].as_u64()).unwrap_or(0o644) as u32;
        let has_group = self.references.pod["spec"]["securityContext"].get("fsGroup").is_some();
        self.files
            .insert(path.into(), ProjectedFile { bytes, permissions: if has_group { mode | 0o440 } else { mode } });
    }
}
