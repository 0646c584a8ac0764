//! Tells from an HTTP request which objects it writes or watches. See "Resource URIs" in the Kubernetes API concepts.
use detcd_history::Access;
use prost::Message;
use serde_json::Value;

use crate::objects::resource_name;

/// The first bytes of a body in protobuf, which an `Envelope` follows.
const MAGIC: &[u8] = b"k8s\0";

/// The message `runtime.Unknown`. Every object in it has its metadata in the first field.
#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = "2")]
    object: Option<AnyObject>,
}

#[derive(Message)]
struct AnyObject {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
}

#[derive(Message)]
struct Metadata {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    generate_name: String,
}

/// Returns a description of the request, such as `create secrets/default/db`, and what it does to the store.
pub fn read_request(method: &str, target: &str, body: &[u8]) -> (String, Access) {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let segments: Vec<_> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let (group, rest) = match &segments[..] {
        ["api", _, rest @ ..] => ("", rest),
        ["apis", group, _, rest @ ..] => (*group, rest),
        _ => ("", &[][..]),
    };
    let (collection, rest) = match rest {
        [] => return (format!("{method} {path}"), Access::Other),
        ["namespaces", name, "status" | "finalize"] => ("namespaces/".to_owned(), &[*name, rest[2]][..]),
        ["namespaces", namespace, plural, rest @ ..] => {
            (format!("{}/{namespace}/", resource_name(group, plural)), rest)
        }
        [plural, rest @ ..] => (format!("{}/", resource_name(group, plural)), rest),
    };
    let name = rest.first().map(|name| name.to_string()).or_else(|| name_in(body).filter(|_| method == "POST"));
    let key = collection + name.as_deref().unwrap_or_default();
    let has = |parameters: [&str; 2]| query.split('&').any(|parameter| parameters.contains(&parameter));
    let write = || Access::Write([key.as_str().into()].into());
    let read = || Access::Read(key.as_str().into());
    let (verb, access) = match method {
        "GET" if has(["watch=true", "watch=1"]) => ("watch", Access::Watch(key.as_str().into())),
        "GET" if name.is_none() => ("list", read()),
        "POST" => ("create", write()),
        "PUT" => ("update", write()),
        "PATCH" => ("patch", write()),
        "DELETE" => ("delete", write()),
        "GET" => ("get", read()),
        _ => ("get", Access::Other),
    };
    let subresource = rest.get(1).map(|subresource| format!(" ({subresource})")).unwrap_or_default();
    (format!("{verb} {key}{subresource}"), access)
}

/// Returns the name of the object in a body, or the text with which its generated name will begin.
fn name_in(body: &[u8]) -> Option<String> {
    let Metadata { name, generate_name } = match body.strip_prefix(MAGIC) {
        Some(envelope) => Envelope::decode(envelope).ok()?.object?.metadata?,
        None => {
            let object: Value = serde_json::from_slice(body).ok()?;
            let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
            Metadata { name: text("name"), generate_name: text("generateName") }
        }
    };
    Some(if name.is_empty() { generate_name } else { name })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_names_its_objects() {
        #[track_caller]
        fn check(request: &str, body: &[u8], description: &str, access: Access) {
            let (method, target) = request.split_once(' ').unwrap();
            assert_eq!(read_request(method, target, body), (description.to_owned(), access));
        }
        let write = |key: &str| Access::Write([key.into()].into());
        let metadata = Some(Metadata { name: String::new(), generate_name: "job-".into() });
        let pod = [MAGIC, &Envelope { object: Some(AnyObject { metadata }) }.encode_to_vec()].concat();
        check("POST /api/v1/namespaces/a/pods", &pod, "create pods/a/job-", write("pods/a/job-"));
        let json = br#"{"metadata":{"name":"b"}}"#;
        check("POST /api/v1/namespaces", json, "create namespaces/b", write("namespaces/b"));
        check("PUT /api/v1/namespaces/b/finalize", json, "update namespaces/b (finalize)", write("namespaces/b"));
        check("PUT /apis/batch/v1/namespaces/a/jobs/b/status", json, "update jobs/a/b (status)", write("jobs/a/b"));
        check(
            "GET /apis/batch/v1/jobs?resourceVersion=7&watch=true",
            b"",
            "watch jobs/",
            Access::Watch("jobs/".into()),
        );
        check("GET /api/v1/namespaces/a/pods?limit=500", b"", "list pods/a/", Access::Read("pods/a/".into()));
        check("GET /apis/a.io/v1/services/b", b"", "get services.a.io/b", Access::Read("services.a.io/b".into()));
        check("GET /apis/batch/v1?timeout=32s", b"", "GET /apis/batch/v1", Access::Other);
    }
}
