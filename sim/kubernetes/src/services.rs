//! Stands in for kube-proxy and for the cluster's DNS server. Both go by the EndpointSlices that the controller manager
//! writes. The names are those of the "Kubernetes DNS-Based Service Discovery" specification.
use std::{
    io,
    net::{Ipv4Addr, SocketAddrV4},
    sync::Arc,
};

use detcd_guest::{Domains, Record};
use serde_json::Value;

use crate::{
    balancer::SECURE_ADDRESS,
    cache::Cache,
    json::{items, name_of, namespace_of, text},
    objects::conversion_webhook,
};

pub const DOMAIN: &str = "cluster.local";
/// The most Services of the type ExternalName that one name leads through.
const ALIASES_MAX: u32 = 8;

#[derive(Clone)]
pub struct Services(pub Cache);

struct Endpoint {
    address: Ipv4Addr,
    hostname: String,
    slice: Arc<Value>,
}

pub fn is_pod_address(address: Ipv4Addr) -> bool {
    matches!(address.octets(), [10, 244, ..])
}

/// Returns the search list of a machine in this namespace.
pub fn domains_of(namespace: &str) -> Domains {
    Domains {
        own_name: None,
        search: vec![format!("{namespace}.svc.{DOMAIN}"), format!("svc.{DOMAIN}"), DOMAIN.into()],
    }
}

impl Services {
    /// Returns the address that a TCP connection really goes to. `choice` selects one of a Service's endpoints.
    ///
    /// # Errors
    /// Refuses the connection if the address is that of a Service without an endpoint for this port.
    pub fn route(&self, to: SocketAddrV4, choice: u64) -> io::Result<SocketAddrV4> {
        let all = self.0.list("services/");
        let Some(service) = all.iter().find(|service| cluster_ip(service) == Some(*to.ip())) else { return Ok(to) };
        let is_meant = |port: &&Value| port["port"] == to.port() && port["protocol"] == "TCP";
        let port = items(&service["spec"]["ports"]).iter().find(is_meant).ok_or(io::ErrorKind::ConnectionRefused)?;
        if (namespace_of(service), name_of(service)) == ("default", "kubernetes") {
            return Ok(SECURE_ADDRESS);
        }
        // Like kube-proxy, this falls back on the pods that still serve while they stop.
        let targets = ["ready", "serving"].map(|condition| {
            let endpoints = self.endpoints(service, condition);
            let target = |it: &Endpoint| Some(SocketAddrV4::new(it.address, number(&it.slice, text(&port["name"]))?));
            Vec::from_iter(endpoints.iter().filter_map(target))
        });
        let targets = targets.iter().find(|targets| !targets.is_empty()).ok_or(io::ErrorKind::ConnectionRefused)?;
        Ok(targets[choice as usize % targets.len()])
    }

    /// Returns the Service of a webhook that has no ready pod, as in `system/webhook`.
    pub fn unready_webhook(&self) -> Option<String> {
        let configurations = ["mutatingwebhookconfigurations/", "validatingwebhookconfigurations/"];
        let configurations = configurations.map(|prefix| self.0.list(prefix)).concat();
        let definitions = self.0.list("customresourcedefinitions/");
        let admission = configurations.iter().flat_map(|it| items(&it["webhooks"])).map(|it| &it["clientConfig"]);
        admission.chain(definitions.iter().filter_map(|it| conversion_webhook(it))).find_map(|client| {
            let [namespace, name] = ["namespace", "name"].map(|field| text(&client["service"][field]));
            let service = self.0.get("services", namespace, name)?;
            let has_pods = service["spec"].get("selector").is_some();
            (has_pods && self.endpoints(&service, "ready").is_empty()).then(|| format!("{namespace}/{name}"))
        })
    }

    /// Returns the DNS records of a name. An ExternalName may lead to one of the `hosts`.
    pub fn records(&self, name: &str, hosts: &[(String, Ipv4Addr)]) -> Vec<Record> {
        self.look_up(name, hosts, ALIASES_MAX).unwrap_or_default()
    }

    fn look_up(&self, name: &str, hosts: &[(String, Ipv4Addr)], aliases_max: u32) -> Option<Vec<Record>> {
        if let Some(reversed) = name.strip_suffix(".in-addr.arpa") {
            return Some(self.pointers(reversed.parse::<Ipv4Addr>().ok()?.to_bits().swap_bytes().into()));
        }
        let Some(inner) = name.strip_suffix(DOMAIN).and_then(|name| name.strip_suffix('.')) else {
            return hosts.iter().find(|(host, _)| host == name).map(|(_, address)| vec![Record::Address(*address)]);
        };
        let labels = Vec::from_iter(inner.split('.'));
        let (front, service) = match &labels[..] {
            [address, _, "pod"] => return Some(vec![Record::Address(address.replace('-', ".").parse().ok()?)]),
            [front @ .., name, namespace, "svc"] => (front, self.0.get("services", namespace, name)?),
            _ => return None,
        };
        let endpoints = self.endpoints(&service, "ready");
        let addresses = |hostname: Option<&str>| {
            let named = endpoints.iter().filter(|endpoint| hostname.is_none_or(|name| name == endpoint.hostname));
            Vec::from_iter(named.map(|endpoint| Record::Address(endpoint.address)))
        };
        match (front, service["spec"]["externalName"].as_str()) {
            ([], Some(alias)) => self.look_up(alias.trim_end_matches('.'), hosts, aliases_max.checked_sub(1)?),
            ([], None) => {
                let own = cluster_ip(&service).map_or_else(|| addresses(None), |it| vec![Record::Address(it)]);
                let ports = items(&service["spec"]["ports"]).iter();
                Some(
                    own.into_iter()
                        .chain(ports.flat_map(|it| servers(&service, &endpoints, text(&it["name"]))))
                        .collect(),
                )
            }
            ([hostname], _) => Some(addresses(Some(hostname))),
            ([port, "_tcp" | "_udp"], _) => Some(servers(&service, &endpoints, port.strip_prefix('_')?)),
            _ => None,
        }
    }

    fn pointers(&self, address: Ipv4Addr) -> Vec<Record> {
        let mut names = Vec::new();
        for service in self.0.list("services/") {
            names.extend((cluster_ip(&service) == Some(address)).then(|| full_name(&service)));
            let own = self.endpoints(&service, "ready").into_iter().filter(|endpoint| endpoint.address == address);
            names.extend(own.map(|endpoint| format!("{}.{}", endpoint.hostname, full_name(&service))));
        }
        names.into_iter().map(Record::Pointer).collect()
    }

    /// Returns the endpoints of a Service for which this condition is not false.
    fn endpoints(&self, service: &Value, condition: &str) -> Vec<Endpoint> {
        let mut all = Vec::new();
        let slices = self.0.list(&format!("endpointslices/{}/", namespace_of(service)));
        for slice in
            slices.iter().filter(|it| it["metadata"]["labels"]["kubernetes.io/service-name"] == name_of(service))
        {
            for endpoint in items(&slice["endpoints"]).iter().filter(|it| it["conditions"][condition] != false) {
                let address = text(&endpoint["addresses"][0]);
                let hostname = endpoint["hostname"].as_str().map_or(address.replace('.', "-"), str::to_owned);
                all.extend(address.parse().map(|address| Endpoint { address, hostname, slice: slice.clone() }));
            }
        }
        all
    }
}

/// A headless Service has no address.
fn cluster_ip(service: &Value) -> Option<Ipv4Addr> {
    text(&service["spec"]["clusterIP"]).parse().ok()
}

fn full_name(service: &Value) -> String {
    format!("{}.{}.svc.{DOMAIN}", name_of(service), namespace_of(service))
}

/// Returns the number of a named port of an EndpointSlice, or of the `spec` of a Service.
fn number(owner: &Value, name: &str) -> Option<u16> {
    items(&owner["ports"]).iter().find(|port| text(&port["name"]) == name)?["port"].as_u64()?.try_into().ok()
}

/// Returns the SRV records of a named port.
fn servers(service: &Value, endpoints: &[Endpoint], port: &str) -> Vec<Record> {
    let record = |owner: &Value, target| Some(Record::Service { port: number(owner, port)?, target });
    let name = full_name(service);
    match cluster_ip(service) {
        Some(_) => Vec::from_iter(record(&service["spec"], name)),
        None => endpoints.iter().filter_map(|it| record(&it.slice, format!("{}.{name}", it.hostname))).collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn services(cluster_ip: &str, is_ready: bool) -> Services {
        let endpoint = |number: u8, is_ready: bool| {
            let conditions = json!({ "ready": is_ready, "serving": is_ready });
            json!({ "addresses": [format!("10.244.1.{number}")], "hostname": format!("db-{number}"), "conditions": conditions })
        };
        let slice = json!({
            "metadata": { "labels": { "kubernetes.io/service-name": "db" } },
            "endpoints": [endpoint(0, false), endpoint(1, is_ready)],
            "ports": [{ "name": "sql", "port": 5432 }],
        });
        let spec = json!({ "clusterIP": cluster_ip, "ports": [{ "name": "sql", "port": 80, "protocol": "TCP" }] });
        Services(Cache::default().with("services/a/db", json!({ "spec": spec })).with("endpointslices/a/db-x", slice))
    }

    #[test]
    fn a_service_leads_only_to_ready_pods() {
        let route = |is_ready, to: &str| services("10.96.0.7", is_ready).route(to.parse().unwrap(), 0).ok();
        assert_eq!(route(true, "10.96.0.7:80"), "10.244.1.1:5432".parse().ok());
        assert_eq!([route(false, "10.96.0.7:80"), route(true, "10.96.0.7:81")], [None; 2]);
    }

    #[test]
    fn a_headless_service_has_the_records_of_its_ready_pods() {
        let records = |name: &str| services("None", true).records(name, &[]);
        let pod = "db-1.db.a.svc.cluster.local";
        let both = [Record::Address([10, 244, 1, 1].into()), Record::Service { port: 5432, target: pod.into() }];
        assert_eq!(records("db.a.svc.cluster.local"), both);
        assert_eq!([records(pod), records("_sql._tcp.db.a.svc.cluster.local")].concat(), both);
        assert_eq!(records("1.1.244.10.in-addr.arpa"), [Record::Pointer(pod.into())]);
        assert_eq!(records("db-0.db.a.svc.cluster.local"), []);
    }
}
