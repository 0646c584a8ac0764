//! Stands in for the kubelet of the only node. It reads the objects from the cache, and writes through the API.
//!
//! - `pod` and `container` decide what runs, and `runtime` is the interface through which the simulator runs it.
//! - `config` and `volumes` read a manifest, and `references` looks up the objects that it names.
//! - `probes` watches a container, with the actions of `handlers`. `log` keeps its output.
//! - `status` describes a pod, and `reporter` tells the API server.
//! - `server` answers the API server's requests for logs and for `exec`.
mod config;
mod container;
mod handlers;
mod log;
mod pod;
mod probes;
mod references;
mod reporter;
mod runtime;
mod server;
mod status;
#[cfg(test)]
mod tests;
mod volumes;

use std::{cell::RefCell, collections::BTreeMap, net::Ipv4Addr, rc::Rc, sync::Arc};

use detcd_world::{executor, seed::Seed};
use serde_json::{Value, json};

use self::{
    pod::{Pod, Stage},
    references::CAPACITY,
    reporter::Reporter,
};
pub use self::{
    runtime::{ContainerConfig, Mount, Node, Runtime, Sandbox, SandboxConfig, Started, VolumeSource},
    status::UNKNOWN_EXIT_CODE,
};
use crate::{
    balancer::ADDRESS,
    client::{Call, Client, TICK},
    json::{name_of, namespace_of, text},
    objects::NODE,
    scheduler,
};

pub struct Kubelet {
    node: Node,
    /// The pods by their namespaces and names. A new pod waits until the old one with its name has finished.
    pods: RefCell<BTreeMap<String, Rc<RefCell<Pod>>>>,
}

impl Kubelet {
    /// Waits for an API server, and creates the node and the default storage class.
    ///
    /// # Errors
    /// Fails if the API server rejects one of them.
    pub async fn register(client: &mut Client) -> Result<(), String> {
        let capacity = Value::from_iter(CAPACITY);
        let labels =
            json!({ "kubernetes.io/hostname": NODE, "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64" });
        let status = json!({
            "capacity": capacity,
            "allocatable": capacity,
            "conditions": [{ "type": "Ready", "status": "True" }],
            "addresses": [{ "type": "InternalIP", "address": ADDRESS.ip().to_string() }],
            "daemonEndpoints": { "kubeletEndpoint": { "Port": server::PORT } },
        });
        let class = json!({
            "metadata": { "name": "standard", "annotations": { "storageclass.kubernetes.io/is-default-class": "true" } },
            "provisioner": "simulation",
            "allowVolumeExpansion": true,
        });
        let node = json!({ "metadata": { "name": NODE, "labels": labels }, "status": status });
        client.insist(&Call::post("/api/v1/nodes", node)).await?;
        // The API server gives a new node a taint, which the controller of nodes would remove.
        client.insist(&Call::patch(format!("/api/v1/nodes/{NODE}"), json!({ "spec": { "taints": null } }))).await?;
        client.insist(&Call::post("/apis/storage.k8s.io/v1/storageclasses", class)).await
    }

    /// Starts the kubelet and the scheduler. Pods keep running and restarting while no API server answers.
    pub fn start(node: Node, client: Client) {
        let kubelet = Rc::new(Kubelet { node, pods: RefCell::default() });
        executor::spawn(server::serve(kubelet.clone()));
        executor::spawn(kubelet.clone().report(client));
        executor::spawn(async move {
            loop {
                kubelet.advance();
                executor::sleep(TICK).await;
            }
        });
    }

    fn advance(&self) {
        let cache = &self.node.cache;
        self.pods.borrow_mut().retain(|_, pod| {
            let pod = &mut *pod.borrow_mut();
            let current = cache.get("pods", namespace_of(&pod.object), name_of(&pod.object));
            match current.filter(|current| uid(current) == uid(&pod.object)) {
                Some(current) => pod.object = current,
                None => pod.is_gone = true,
            }
            pod.advance(&self.node);
            !pod.is_gone || pod.stage != Stage::Finished
        });
        cache
            .list("pods/")
            .into_iter()
            .filter(|pod| !pod["spec"]["nodeName"].is_null())
            .for_each(|pod| self.admit(pod));
    }

    /// A pod that runs gets another address each time that it is created. A stand-in gets its address from its name, so
    /// that it has the same one with and without faults.
    fn admit(&self, object: Arc<Value>) {
        let key = format!("{}/{}", namespace_of(&object), name_of(&object));
        let mut pods = self.pods.borrow_mut();
        if pods.contains_key(&key) {
            return;
        }
        let mut pod = Pod::new(object, Ipv4Addr::UNSPECIFIED, self.node.now());
        let mut draws = Seed(0).child(pod.main_container(&self.node).map_or(&key, |_| uid(&pod.object)), 0).draws();
        // The simulator would take an address such as 10.244.0.1 for that of a member.
        while pod.address.is_unspecified() || pods.values().any(|other| other.borrow().address == pod.address) {
            pod.address = Ipv4Addr::new(10, 244, draws.between(1, 254) as u8, draws.between(1, 254) as u8);
        }
        pods.insert(key, Rc::new(pod.into()));
    }

    async fn report(self: Rc<Self>, mut client: Client) {
        let mut reporters: BTreeMap<String, Reporter> = BTreeMap::new();
        loop {
            executor::sleep(TICK).await;
            for call in scheduler::calls(&self.node.cache) {
                client.call(&call).await; // A call that fails is made again in the next round.
            }
            let pods = Vec::from_iter(self.pods.borrow().values().filter(|pod| !pod.borrow().is_gone).cloned());
            let mut earlier = std::mem::take(&mut reporters);
            for pod in pods {
                let uid = uid(&pod.borrow().object).to_owned();
                let mut reporter = earlier.remove(&uid).unwrap_or_default();
                reporter.report(&pod, &self.node, &mut client).await;
                reporters.insert(uid, reporter);
            }
        }
    }
}

fn uid(object: &Value) -> &str {
    text(&object["metadata"]["uid"])
}
