//! Looks up what the variables and the volumes of a pod refer to: Secrets, ConfigMaps and the downward API.
use std::{collections::BTreeMap, net::Ipv4Addr};

use serde_json::Value;

use crate::{
    balancer::ADDRESS,
    cache::Cache,
    json::{bytes, entries, items, namespace_of, text},
};

/// The resources of the node. A container without a limit is told these.
pub const CAPACITY: [(&str, &str); 4] =
    [("cpu", "1000"), ("memory", "1000Gi"), ("ephemeral-storage", "1000Gi"), ("pods", "10000")];

#[derive(Clone, Copy)]
pub struct References<'a> {
    pub cache: &'a Cache,
    pub pod: &'a Value,
    pub address: Ipv4Addr,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Holder {
    ConfigMap,
    Secret,
}

impl References<'_> {
    /// Returns the data of the object that `reference` names. Fails if that is missing and is not optional.
    pub fn data(self, holder: Holder, reference: &Value) -> Result<BTreeMap<String, Vec<u8>>, String> {
        let kind = if holder == Holder::Secret { "secret" } else { "configmap" };
        let name = text(reference.get("secretName").unwrap_or(&reference["name"]));
        let Some(object) = self.cache.get(&format!("{kind}s"), namespace_of(self.pod), name) else {
            return (reference["optional"] == true).then(BTreeMap::new).ok_or(format!("{kind} {name:?} not found"));
        };
        let [plain, encoded] = if holder == Holder::Secret { ["stringData", "data"] } else { ["data", "binaryData"] };
        let plain = entries(&object[plain]).map(|(key, value)| (key.clone(), text(value).into()));
        Ok(plain.chain(entries(&object[encoded]).map(|(key, value)| (key.clone(), bytes(value)))).collect())
    }

    /// Returns one value of that data. Fails if it is missing and is not optional.
    pub fn datum(self, holder: Holder, reference: &Value, key: &str) -> Result<Option<Vec<u8>>, String> {
        let value = self.data(holder, reference)?.remove(key);
        if value.is_none() && reference["optional"] != true {
            let kind = if holder == Holder::Secret { "Secret" } else { "ConfigMap" };
            let name = text(reference.get("secretName").unwrap_or(&reference["name"]));
            return Err(format!("couldn't find key {key} in {kind} {}/{name}", namespace_of(self.pod)));
        }
        Ok(value)
    }

    /// Returns the value of the `fieldRef` or the `resourceFieldRef` in `source`.
    pub fn downward(self, source: &Value, container: &Value) -> String {
        match source.get("resourceFieldRef") {
            Some(reference) => self.resource(reference, container),
            None => self.field(text(&source["fieldRef"]["fieldPath"])),
        }
    }

    fn field(self, path: &str) -> String {
        let (path, key) = path.strip_suffix("']").and_then(|it| it.split_once("['")).unwrap_or((path, ""));
        match (path, path.split('.').fold(self.pod, |value, name| &value[name])) {
            ("status.podIP" | "status.podIPs", _) => self.address.to_string(),
            ("status.hostIP" | "status.hostIPs", _) => ADDRESS.ip().to_string(),
            (_, map) if !key.is_empty() => text(&map[key]).into(),
            (_, Value::Object(map)) => Vec::from_iter(map.iter().map(|(key, it)| format!("{key}={it}"))).join("\n"),
            (_, value) => text(value).into(),
        }
    }

    fn resource(self, reference: &Value, own: &Value) -> String {
        let mut all = ["containers", "initContainers"].into_iter().flat_map(|list| items(&self.pod["spec"][list]));
        let container = all.find(|it| it["name"] == reference["containerName"]).unwrap_or(own);
        let (bound, name) = text(&reference["resource"]).split_once('.').unwrap_or_default();
        let of_node = CAPACITY.iter().find(|(other, _)| *other == name && bound == "limits").map(|(_, it)| *it);
        let amount = container["resources"][bound][name].as_str().or(of_node).map_or(0, thousandths);
        let divisor = Some(thousandths(text(&reference["divisor"]))).filter(|it| *it > 0).unwrap_or(1_000);
        amount.div_ceil(divisor).to_string()
    }
}

/// Reads a quantity in the canonical form that the API server stores, which has no fraction.
fn thousandths(quantity: &str) -> u128 {
    let (digits, suffix) = quantity.split_at(quantity.find(|it: char| !it.is_ascii_digit()).unwrap_or(quantity.len()));
    let power = |letter: &str| "KMGTPE".find(&letter.to_uppercase()).map_or(0, |place| place as u32 + 1);
    let factor = match suffix {
        "" => 1_000,
        "m" => 1,
        _ if let Some(letter) = suffix.strip_suffix('i') => 1_000 * 1_024_u128.pow(power(letter)),
        _ if let Some(Ok(exponent)) = suffix.strip_prefix('e').map(str::parse::<i32>) => {
            10_u128.saturating_pow(exponent.saturating_add(3).max(0) as u32)
        }
        letter => 1_000 * 1_000_u128.pow(power(letter)),
    };
    factor.saturating_mul(digits.parse().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    #[test]
    fn quantities_have_decimal_and_binary_suffixes() {
        let read = ["250m", "2", "3k", "1Ki", "2M", "1e3"].map(super::thousandths);
        assert_eq!(read, [250, 2_000, 3_000_000, 1_024_000, 2_000_000_000, 1_000_000]);
    }
}
