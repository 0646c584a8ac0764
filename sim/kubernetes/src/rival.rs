//! Another client of the API servers, which changes an object just before a program writes it.
//!
//! A conflict must be real. A correct operator may drop a write that has met one, because it knows that its watch will
//! report the other client's change.
use detcd_world::{executor, net::ProcessNet};
use http::Method;
use serde_json::json;

use crate::{
    balancer::Balancer,
    client::{Call, Client},
};

#[derive(Clone)]
pub struct Rival {
    pub net: ProcessNet,
    pub balancer: Balancer,
}

impl Rival {
    /// Begins to change the object that a request with this target writes. Each change needs a `number` of its own.
    pub fn touch(&self, target: &str, number: u64) {
        let Some(call) = touching(target, number) else { return };
        let mut client = Client::new(self.net.clone(), self.balancer.clone());
        executor::spawn(async move { client.call(&call).await });
    }
}

/// Returns a call that gives the object a new `resourceVersion`. It only adds an owner for a field that does not exist,
/// because operators copy labels and annotations to other objects.
fn touching(target: &str, number: u64) -> Option<Call> {
    let segments: Vec<_> = target.split('?').next()?.split('/').filter(|segment| !segment.is_empty()).collect();
    let (root, rest) = segments.split_at_checked(if segments.first() == Some(&"api") { 2 } else { 3 })?;
    // The API server ignores `managedFields` in a write to a subresource.
    let object = rest.get(..if rest.len() > 3 && rest[0] == "namespaces" { 4 } else { 2 })?;
    let entry = json!({
        "manager": format!("rival-{number}"),
        "operation": "Update",
        "apiVersion": root[1..].join("/"),
        "fieldsType": "FieldsV1",
        "fieldsV1": { "f:metadata": { "f:annotations": { "f:rival": {} } } },
    });
    let body = json!([{ "op": "add", "path": "/metadata/managedFields/-", "value": entry }]);
    Some(Call { method: Method::PATCH, path: format!("/{}/{}", root.join("/"), object.join("/")), body })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rival_writes_the_object_and_not_its_subresource() {
        let touched =
            |target| touching(target, 7).map(|it| format!("{} {}", it.path, it.body[0]["value"]["apiVersion"]));
        let job = touched("/apis/batch/v1/namespaces/a/jobs/b/status?timeout=5s");
        assert_eq!(job.unwrap(), r#"/apis/batch/v1/namespaces/a/jobs/b "batch/v1""#);
        assert_eq!(touched("/api/v1/namespaces/a/finalize").unwrap(), r#"/api/v1/namespaces/a "v1""#);
        assert_eq!(touched("/api/v1/nodes"), None);
    }
}
