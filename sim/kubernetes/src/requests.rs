//! Tells from an HTTP request which objects it writes or watches. See "Resource URIs" in the Kubernetes API concepts.
use detcd_history::Access;
use percent_encoding::percent_decode_str;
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

/// The parameters of a request, in their order.
pub struct Query(Vec<(String, String)>);

impl Query {
    pub fn new(query: &str) -> Query {
        let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
        let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        Query(pairs.map(|(name, value)| (decode(name), decode(value))).collect())
    }

    pub fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    pub fn first(&self, name: &'static str) -> Option<&str> {
        self.all(name).next()
    }

    /// Reads a boolean as `Convert_Slice_string_To_bool` does in apimachinery.
    pub fn is_on(&self, name: &'static str) -> bool {
        self.first(name).is_some_and(|value| value != "0" && !value.eq_ignore_ascii_case("false"))
    }

    /// Returns the name of the only object that the field selector allows.
    fn selected_name(&self) -> Option<&str> {
        let name = self.first("fieldSelector")?.split(',').find_map(|term| term.strip_prefix("metadata.name="))?;
        Some(name.strip_prefix('=').unwrap_or(name))
    }
}

/// Finds in the body of a 403 what RBAC has refused, such as `delete resource "pods" in API group ""`. The body is JSON
/// or protobuf. See `forbiddenMessage` in the API server.
pub fn missing_permission(body: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(body).replace("\\\"", "\"");
    let (_, rest) = text.split_once("\" cannot ")?;
    let (action, rest) = rest.split_once(" in API group \"")?;
    Some(format!("{action} in API group \"{}\"", rest.split_once('"')?.0))
}

/// Returns a description of the request, such as `create secrets/default/db`, and what it does to the store.
pub fn read_request(method: &str, target: &str, body: &[u8]) -> (String, Access) {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let query = Query::new(query);
    let path = percent_decode_str(path).decode_utf8_lossy();
    let segments: Vec<_> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let (group, rest) = match &segments[..] {
        ["api", _, rest @ ..] => ("", rest),
        ["apis", group, _, rest @ ..] => (*group, rest),
        _ => ("", &[][..]),
    };
    // Old clients say in the path that they watch.
    let watched = rest.strip_prefix(&["watch"]);
    let rest = watched.unwrap_or(rest);
    let (collection, rest) = match rest {
        [] => return (format!("{method} {path}"), Access::Other),
        ["namespaces", name, "status" | "finalize"] => ("namespaces/".to_owned(), &[*name, rest[2]][..]),
        ["namespaces", namespace, plural, rest @ ..] => {
            (format!("{}/{namespace}/", resource_name(group, plural)), rest)
        }
        [plural, rest @ ..] => (format!("{}/", resource_name(group, plural)), rest),
    };
    let name = rest.first().map(|name| name.to_string()).or_else(|| name_in(body).filter(|_| method == "POST"));
    // Without a namespace, the selected name may be that of objects in many namespaces.
    let selected = query.selected_name().filter(|_| collection.matches('/').count() == 2);
    let key = collection + name.as_deref().or(selected).unwrap_or_default();
    let is_watch = watched.is_some() || (name.is_none() && query.is_on("watch"));
    let is_stream = rest.get(1).is_some_and(|part| ["attach", "exec", "portforward", "proxy"].contains(part));
    let stores = query.first("dryRun").is_none() && !is_stream;
    let write = || if stores { Access::Write([key.as_str().into()].into()) } else { Access::Other };
    let read = || Access::Read(key.as_str().into());
    let (verb, access) = match method {
        "GET" if is_watch => ("watch", Access::Watch(key.as_str().into())),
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
        check("POST /api/v1/namespaces?dryRun=All", json, "create namespaces/b", Access::Other);
    }

    #[test]
    fn parameters_are_read_as_the_api_server_reads_them() {
        let read = |rest: &str| read_request("GET", &format!("/api/v1/{rest}"), b"").0;
        for rest in ["pods?watch=True", "pods?watch", "pods?watch=no", "pods?%77atch=1&watch=0", "watch/pods"] {
            assert_eq!(read(rest), "watch pods/", "{rest}");
        }
        assert_eq!(["pods?watch=False", "pods?watch=0&watch=1"].map(read), ["list pods/"; 2]);
        assert_eq!(read("nodes/a%3Ab?watch=true"), "get nodes/a:b");
        assert_eq!(read("namespaces/a/pods?fieldSelector=metadata.name%3Db&watch=1"), "watch pods/a/b");
        assert_eq!(read("pods?fieldSelector=metadata.name%3Db&watch=1"), "watch pods/");
    }

    #[test]
    fn a_refusal_names_its_verb_and_its_resource() {
        let body = br#"{"message":"forbidden: User \"a\" cannot get resource \"pods/log\" in API group \"\" in the"}"#;
        assert_eq!(missing_permission(body).unwrap(), r#"get resource "pods/log" in API group """#);
        assert_eq!(missing_permission(b"forbidden: the namespace is being terminated"), None);
    }
}
