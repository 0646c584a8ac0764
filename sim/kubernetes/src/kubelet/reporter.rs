//! Makes the calls of the API that a pod needs: for its tokens, its status, its eviction and its removal.
use std::{cell::RefCell, sync::Arc, time::Duration};

use http::Method;
use serde_json::{Value, json};

use super::{
    container::State,
    pod::{Pod, Stage},
    runtime::Node,
    status,
};
use crate::{
    client::{Call, Client, identity, path_of},
    json::{is_being_deleted, name_of, namespace_of, text},
};

/// A token lasts longer than any run, so it is never renewed.
const TOKEN_SECONDS: u64 = 30 * 86_400;
const EVICTION_INTERVAL: Duration = Duration::from_secs(1);

/// What the API server knows of one pod.
#[derive(Default)]
pub struct Reporter {
    status: Value,
    /// What that status was made from. Comparing this is far quicker than making the status again.
    inputs: Option<(Stage, Vec<State>, Arc<Value>)>,
    next_eviction: Duration,
}

/// Returns the body of the answer if the call has succeeded.
async fn succeeds(client: &mut Client, call: Call) -> Option<bytes::Bytes> {
    client.call(&call).await.filter(|(status, _)| status.is_success()).map(|(_, body)| body)
}

impl Reporter {
    /// Makes the calls that are due. One that fails is made again the next time.
    pub async fn report(&mut self, pod: &RefCell<Pod>, node: &Node, client: &mut Client) {
        request_token(pod, node, client).await;
        self.evict(pod, node, client).await;
        let object = pod.borrow().object.clone();
        let stage = pod.borrow().stage;
        let inputs = Some((stage, pod.borrow().containers.iter().map(|it| it.state.clone()).collect(), object.clone()));
        if inputs != self.inputs {
            let status = status::of_pod(&pod.borrow(), node.now());
            if status != self.status && succeeds(client, Call::status("pods", &object, status.clone())).await.is_none()
            {
                return;
            }
            self.status = status;
            self.inputs = inputs;
        }
        if stage == Stage::Finished
            && is_being_deleted(&object)
            && object["metadata"]["deletionGracePeriodSeconds"] != 0
        {
            let body = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": object["metadata"]["uid"] } });
            client.call(&Call { method: Method::DELETE, path: path_of("pods", &object), body }).await;
        }
    }

    async fn evict(&mut self, pod: &RefCell<Pod>, node: &Node, client: &mut Client) {
        let sandbox = pod.borrow().sandbox.clone();
        let Some(sandbox) = sandbox.filter(|it| it.is_to_be_evicted() && self.next_eviction <= node.now()) else {
            return;
        };
        self.next_eviction = node.now() + EVICTION_INTERVAL;
        let object = pod.borrow().object.clone();
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "name": name_of(&object) },
            "deleteOptions": { "preconditions": { "uid": object["metadata"]["uid"] } },
        });
        if succeeds(client, Call::post(path_of("pods", &object) + "/eviction", eviction)).await.is_some() {
            sandbox.mark_evicted();
        }
    }
}

async fn request_token(pod: &RefCell<Pod>, node: &Node, client: &mut Client) -> Option<()> {
    let audience = pod.borrow().missing_token(node)?.to_owned();
    let object = pod.borrow().object.clone();
    let mut bound = identity(&object);
    bound["apiVersion"] = "v1".into();
    bound["kind"] = "Pod".into();
    let audiences = Vec::from_iter(Some(&audience).filter(|audience| !audience.is_empty()));
    let spec = json!({ "audiences": audiences, "expirationSeconds": TOKEN_SECONDS, "boundObjectRef": bound });
    let request = json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec });
    let account = text(&object["spec"]["serviceAccountName"]);
    let path = format!("/api/v1/namespaces/{}/serviceaccounts/{account}/token", namespace_of(&object));
    let answer: Value = serde_json::from_slice(&succeeds(client, Call::post(path, request)).await?).ok()?;
    pod.borrow_mut().tokens.insert(audience, answer["status"]["token"].as_str()?.to_owned());
    Some(())
}
