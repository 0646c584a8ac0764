//! Stands in for cert-manager. The cluster's CA signs every Certificate, no matter which issuer it names.
use base64::{Engine, prelude::BASE64_STANDARD};
use detcd_world::executor;
use serde_json::{Value, json};

use crate::{
    cache::Cache,
    client::{Call, Client, TICK, path_of},
    json::{condition, is_being_deleted, items, name_of, namespace_of, text, texts},
    objects::conversion_webhook,
    tls::{Subject, authority_pem},
};

const GROUP: &str = "cert-manager.io";
/// The kind, the plural and the scope of each resource.
const RESOURCES: [[&str; 3]; 3] = [
    ["Certificate", "certificates", "Namespaced"],
    ["Issuer", "issuers", "Namespaced"],
    ["ClusterIssuer", "clusterissuers", "Cluster"],
];
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const ISSUED_FOR: &str = "cert-manager.io/certificate-name";

pub struct CertManager(pub Cache);

impl CertManager {
    /// Creates the definitions of cert-manager's resources. They accept any fields.
    ///
    /// # Errors
    /// Fails if the API server rejects one of them.
    pub async fn register(client: &mut Client) -> Result<(), String> {
        for [kind, plural, scope] in RESOURCES {
            let version = json!({
                "name": "v1",
                "served": true,
                "storage": true,
                "subresources": { "status": {} },
                "schema": { "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } },
            });
            let names = json!({ "kind": kind, "plural": plural });
            let definition = json!({
                "metadata": { "name": format!("{plural}.{GROUP}") },
                "spec": { "group": GROUP, "scope": scope, "names": names, "versions": [version] },
            });
            client.insist(&Call::post(DEFINITIONS, definition)).await?;
        }
        Ok(())
    }

    pub async fn run(self, mut client: Client) {
        let mut settled_version = None;
        loop {
            executor::sleep(TICK).await;
            if settled_version != Some(self.0.version()) {
                let calls = self.calls();
                settled_version = calls.is_empty().then(|| self.0.version());
                for call in calls {
                    client.call(&call).await; // A call that fails is made again in the next round.
                }
            }
        }
    }

    fn calls(&self) -> Vec<Call> {
        let mut calls = Vec::new();
        for [kind, plural, _] in RESOURCES {
            for object in self.0.list(&format!("{plural}.{GROUP}/")).iter().filter(|it| !is_being_deleted(it)) {
                let issued = if kind == "Certificate" { self.issue(object) } else { None };
                calls.extend(issued.or_else(|| mark_ready(plural, object)));
            }
        }
        for resource in ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"] {
            calls.extend(self.0.list(resource).iter().filter_map(|it| self.inject_into_webhooks(resource, it)));
        }
        calls.extend(self.0.list("customresourcedefinitions/").iter().filter_map(|it| self.inject_into_conversion(it)));
        calls
    }

    /// Returns the call that writes the Secret of a Certificate, unless that is up to date.
    fn issue(&self, certificate: &Value) -> Option<Call> {
        let spec = &certificate["spec"];
        let subject = Subject {
            common_name: spec["commonName"].as_str().unwrap_or(name_of(certificate)),
            organization: spec["subject"]["organizations"][0].as_str(),
            hosts: [texts(&spec["dnsNames"]), texts(&spec["ipAddresses"])].concat(),
            uris: texts(&spec["uris"]),
            is_authority: spec["isCA"] == true,
        };
        let (issued, key) = subject.issue();
        let [crt, key, ca] = [issued.pem(), key.serialize_pem(), authority_pem()].map(|it| BASE64_STANDARD.encode(it));
        let template = |field: &str| spec["secretTemplate"][field].as_object().cloned().unwrap_or_default();
        let mut annotations = template("annotations");
        annotations.insert(ISSUED_FOR.into(), name_of(certificate).into());
        let mut secret = json!({
            "metadata": { "name": spec["secretName"], "labels": template("labels"), "annotations": annotations },
            "data": { "tls.crt": crt, "tls.key": key, "ca.crt": ca },
        });
        let namespace = namespace_of(certificate);
        let Some(old) = self.0.get("secrets", namespace, text(&spec["secretName"])) else {
            secret["type"] = "kubernetes.io/tls".into();
            return Some(Call::post(format!("/api/v1/namespaces/{namespace}/secrets"), secret));
        };
        let is_own = old["metadata"]["annotations"][ISSUED_FOR].as_str().is_none_or(|it| it == name_of(certificate));
        (is_own && old["data"]["tls.crt"] != crt).then(|| Call::patch(path_of("secrets", &old), secret))
    }

    /// Returns the CA that the annotations of an object ask for, in base64, once its Secret exists.
    fn wanted_bundle(&self, object: &Value) -> Option<Value> {
        let named = |annotation: &str| text(&object["metadata"]["annotations"][annotation]).split_once('/');
        let secret = match named("cert-manager.io/inject-ca-from") {
            Some((namespace, name)) => {
                let certificate = self.0.get(&format!("certificates.{GROUP}"), namespace, name)?;
                self.0.get("secrets", namespace, text(&certificate["spec"]["secretName"]))
            }
            None => named("cert-manager.io/inject-ca-from-secret").and_then(|it| self.0.get("secrets", it.0, it.1)),
        };
        secret?["data"].get("ca.crt").cloned()
    }

    fn inject_into_webhooks(&self, resource: &str, configuration: &Value) -> Option<Call> {
        let bundle = self.wanted_bundle(configuration)?;
        let webhooks = items(&configuration["webhooks"]).iter().enumerate();
        let patch = webhooks.filter(|(_, webhook)| webhook["clientConfig"]["caBundle"] != bundle).map(|(index, _)| {
            json!({ "op": "add", "path": format!("/webhooks/{index}/clientConfig/caBundle"), "value": bundle })
        });
        let patch = Some(Vec::from_iter(patch)).filter(|patch| !patch.is_empty())?;
        let path = format!("/apis/admissionregistration.k8s.io/v1/{resource}/{}", name_of(configuration));
        Some(Call::patch(path, patch.into()))
    }

    fn inject_into_conversion(&self, definition: &Value) -> Option<Call> {
        let stored = conversion_webhook(definition)?;
        let bundle = self.wanted_bundle(definition).filter(|bundle| *bundle != stored["caBundle"])?;
        let patch = json!({ "spec": { "conversion": { "webhook": { "clientConfig": { "caBundle": bundle } } } } });
        Some(Call::patch(format!("{DEFINITIONS}/{}", name_of(definition)), patch))
    }
}

fn mark_ready(plural: &str, object: &Value) -> Option<Call> {
    let generation = &object["metadata"]["generation"];
    if condition(object, "Ready")["observedGeneration"] == *generation {
        return None;
    }
    let scope = object["metadata"]["namespace"].as_str().map(|it| format!("namespaces/{it}/")).unwrap_or_default();
    let ready = json!({ "type": "Ready", "status": "True", "reason": "Ready", "observedGeneration": generation });
    let path = format!("/apis/{GROUP}/v1/{scope}{plural}/{}/status", name_of(object));
    Some(Call::patch(path, json!({ "status": { "conditions": [ready] } })))
}
