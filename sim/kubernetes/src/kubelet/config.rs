//! Turns the manifest of a pod into the configuration of its machine and of its containers. It follows
//! `makeEnvironmentVariables` and `GeneratePodHostNameAndDomain` in the kubelet.
use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{
    references::{Holder, References},
    runtime::{ContainerConfig, Mount, SandboxConfig},
};
use crate::{
    balancer::SECURE_ADDRESS,
    json::{items, name_of, namespace_of, text, texts},
    services::{DOMAIN, domains_of},
};

const HOSTNAME_BYTES_MAX: usize = 63;

type Variables = BTreeMap<String, String>;

pub fn of_sandbox(References { pod, address, .. }: References, image: &str) -> SandboxConfig {
    let spec = &pod["spec"];
    let mut domains = domains_of(namespace_of(pod));
    domains.own_name = Some(full_name(pod));
    domains.search.extend(texts(&spec["dnsConfig"]["searches"]));
    let aliases = items(&spec["hostAliases"]).iter().flat_map(|alias| {
        texts(&alias["hostnames"]).into_iter().filter_map(|name| Some((name, text(&alias["ip"]).parse().ok()?)))
    });
    SandboxConfig {
        namespace: namespace_of(pod).into(),
        name: name_of(pod).into(),
        image: image.into(),
        address,
        hostname: hostname(pod),
        domains,
        host_aliases: aliases.collect(),
        group: id(&spec["securityContext"]["fsGroup"]).unwrap_or(0),
    }
}

/// Fails with the kubelet's message if a variable needs a Secret or a ConfigMap that is missing.
pub fn of_container(references: References, spec: &Value, is_main: bool) -> Result<ContainerConfig, String> {
    let env = variables(references, spec)?;
    let expanded = |field: &str| items(&spec[field]).iter().map(|word| expand(text(word), &env)).collect();
    let mount = |mount: &Value| Mount {
        path: text(&mount["mountPath"]).into(),
        volume: text(&mount["name"]).into(),
        sub_path: mount["subPath"]
            .as_str()
            .map_or_else(|| expand(text(&mount["subPathExpr"]), &env).into(), Into::into),
    };
    let of_pod = &references.pod["spec"]["securityContext"];
    let [uid, gid] = ["runAsUser", "runAsGroup"].map(|it| id(&spec["securityContext"][it]).or(id(&of_pod[it])));
    Ok(ContainerConfig {
        name: text(&spec["name"]).into(),
        is_main,
        image: text(&spec["image"]).into(),
        command: expanded("command"),
        args: expanded("args"),
        directory: text(&spec["workingDir"]).into(),
        mounts: items(&spec["volumeMounts"]).iter().map(mount).collect(),
        uid,
        gid,
        groups: items(&of_pod["supplementalGroups"]).iter().chain([&of_pod["fsGroup"]]).filter_map(id).collect(),
        env,
    })
}

fn id(value: &Value) -> Option<u32> {
    value.as_u64()?.try_into().ok()
}

fn short_name(pod: &Value) -> &str {
    let name = pod["spec"]["hostname"].as_str().unwrap_or(name_of(pod));
    name.get(..HOSTNAME_BYTES_MAX).unwrap_or(name).trim_end_matches(['-', '.'])
}

fn full_name(pod: &Value) -> String {
    let domain = pod["spec"]["subdomain"].as_str().map(|name| format!(".{name}.{}.svc.{DOMAIN}", namespace_of(pod)));
    format!("{}{}", short_name(pod), domain.unwrap_or_default())
}

fn hostname(pod: &Value) -> String {
    if pod["spec"]["setHostnameAsFQDN"] == true { full_name(pod) } else { short_name(pod).into() }
}

fn variables(references: References, spec: &Value) -> Result<Variables, String> {
    let References { cache, pod, .. } = references;
    let lossy = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    let mut env = Variables::from([("HOSTNAME".into(), hostname(pod))]);
    let services = cache.list(&format!("services/{}/", namespace_of(pod)));
    for service in services.iter().filter(|_| pod["spec"]["enableServiceLinks"] != false) {
        add_service(&mut env, name_of(service), &service["spec"]);
    }
    let port = json!({ "name": "https", "port": SECURE_ADDRESS.port(), "protocol": "TCP" });
    add_service(&mut env, "kubernetes", &json!({ "clusterIP": SECURE_ADDRESS.ip().to_string(), "ports": [port] }));
    for source in items(&spec["envFrom"]) {
        let data = match source.get("secretRef") {
            Some(reference) => references.data(Holder::Secret, reference)?,
            None => references.data(Holder::ConfigMap, &source["configMapRef"])?,
        };
        env.extend(data.into_iter().map(|(key, value)| (format!("{}{key}", text(&source["prefix"])), lossy(value))));
    }
    for variable in items(&spec["env"]) {
        let datum = |holder, it: &Value| references.datum(holder, it, text(&it["key"])).map(|it| it.map(lossy));
        let value = match &variable["valueFrom"] {
            Value::Null => Some(expand(text(&variable["value"]), &env)),
            source if let Some(reference) = source.get("secretKeyRef") => datum(Holder::Secret, reference)?,
            source if let Some(reference) = source.get("configMapKeyRef") => datum(Holder::ConfigMap, reference)?,
            source => Some(references.downward(source, spec)),
        };
        env.extend(value.map(|value| (text(&variable["name"]).to_owned(), value)));
    }
    Ok(env)
}

/// Adds the variables of `envvars.FromServices`.
fn add_service(env: &mut Variables, name: &str, spec: &Value) {
    let host = text(&spec["clusterIP"]);
    let mut add = |rest: &str, value: &str| {
        env.insert(format!("{name}_{rest}").to_uppercase().replace('-', "_"), value.to_owned());
    };
    for (index, port) in items(&spec["ports"]).iter().enumerate().filter(|_| !["", "None"].contains(&host)) {
        let number = &*port["port"].to_string();
        let protocol = &*text(&port["protocol"]).to_lowercase();
        let url = &*format!("{protocol}://{host}:{number}");
        if index == 0 {
            add("SERVICE_HOST", host);
            add("SERVICE_PORT", number);
            add("PORT", url);
        }
        port["name"].as_str().into_iter().for_each(|name| add(&format!("SERVICE_PORT_{name}"), number));
        for (suffix, value) in [("", url), ("_PROTO", protocol), ("_PORT", number), ("_ADDR", host)] {
            add(&format!("PORT_{number}_{protocol}{suffix}"), value);
        }
    }
}

/// Replaces `$(NAME)` by the variable's value if there is one, and `$$` by `$`.
pub fn expand(mut text: &str, env: &Variables) -> String {
    let mut expanded = String::new();
    while let Some((before, after)) = text.split_once('$') {
        expanded += before;
        if let Some((name, rest)) = after.strip_prefix('(').and_then(|rest| rest.split_once(')')) {
            expanded += env.get(name).unwrap_or(&format!("$({name})"));
            text = rest;
        } else {
            expanded.push('$');
            text = after.strip_prefix('$').unwrap_or(after);
        }
    }
    expanded + text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_variables_are_expanded() {
        let env = Variables::from([("A".into(), "$(A)1".into())]);
        assert_eq!(expand("$(A) $$(A) $$$(A) $(B) $A $(A $", &env), "$(A)1 $(A) $$(A)1 $(B) $A $(A $");
    }
}
