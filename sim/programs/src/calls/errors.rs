//! The errors that the real servers give: their statuses, their headers and their words.
//!
//! An API server refuses a call with 429 or 503 in a filter, before any handler runs. But it passes on an error of etcd
//! as 500, and it gives 504 while the handler may go on, so these two also come after a write has taken effect.
//! Likewise, etcd says "too many requests" before it proposes a write, and a write that has timed out may be applied.
use detcd_sim_core::faults::programs::CallError;
use serde_json::json;

const ETCD_TIMEOUT: &str = "etcdserver: request timed out";
const JSON: &str = "Content-Type: application/json\r\n";
const TEXT: &str = "Content-Type: text/plain; charset=utf-8\r\n";
const RETRY: &str = "Retry-After: 1\r\nX-Content-Type-Options: nosniff\r\n";
const RESOURCE_EXHAUSTED: usize = 8;
const UNAVAILABLE: usize = 14;

/// A response of HTTP/1.
pub struct Response {
    /// The status and its reason, such as `200 OK`.
    pub status: &'static str,
    headers: String,
    body: String,
}

impl Response {
    /// Returns the bytes of the response, which ends its connection.
    pub fn to_bytes(&self) -> Vec<u8> {
        let Response { status, headers, body } = self;
        let len = body.len();
        format!("HTTP/1.1 {status}\r\n{headers}Content-Length: {len}\r\nConnection: close\r\n\r\n{body}").into()
    }
}

/// Returns the gRPC code and the message, as in etcd's `v3_server.go`. Only a write can be one request too many there.
pub fn of_etcd(error: CallError, is_read: bool) -> (usize, &'static str) {
    match error {
        CallError::Overloaded | CallError::Unavailable if is_read => (UNAVAILABLE, "etcdserver: leader changed"),
        CallError::Overloaded => (RESOURCE_EXHAUSTED, "etcdserver: too many requests"),
        CallError::Unavailable => {
            (UNAVAILABLE, "etcdserver: request timed out, possibly due to previous leader failure")
        }
        CallError::Internal | CallError::Timeout => (UNAVAILABLE, ETCD_TIMEOUT),
    }
}

/// Returns the response of etcd's JSON API.
pub fn of_gateway(error: CallError, is_read: bool) -> Response {
    let (code, message) = of_etcd(error, is_read);
    let status = if code == RESOURCE_EXHAUSTED { "429 Too Many Requests" } else { "503 Service Unavailable" };
    Response { status, headers: JSON.into(), body: json!({ "code": code, "message": message }).to_string() }
}

/// Returns the response of an API server. The comments name the code in `k8s.io/apiserver` that writes it.
pub fn of_kubernetes(error: CallError, is_read: bool) -> Response {
    const KIND: &str = r#""kind":"Status","apiVersion":"v1","#;
    let failure = |kind: &str, message: &str, more: &str, code: u16| {
        format!(r#"{{{kind}"metadata":{{}},"status":"Failure","message":"{message}",{more}"code":{code}}}"#)
    };
    let timeout = |kind, within: &str| {
        let message = format!("Timeout: request did not complete within {within}");
        failure(kind, &message, r#""reason":"Timeout","details":{},"#, 504)
    };
    let (status, headers, body) = match error {
        // `tooManyRequests`
        CallError::Overloaded => {
            ("429 Too Many Requests", [TEXT, RETRY], "Too many requests, please try again later.".into())
        }
        // `waitGroupWriteRetryAfterToResponse`
        CallError::Unavailable => {
            let body = failure(KIND, "apiserver is shutting down", r#""reason":"ServiceUnavailable","#, 503);
            ("503 Service Unavailable", [JSON, RETRY], body)
        }
        // `ErrorToAPIStatus`
        CallError::Internal => ("500 Internal Server Error", [JSON, ""], failure(KIND, ETCD_TIMEOUT, "", 500)),
        // `WithTimeoutForNonLongRunningRequests`
        CallError::Timeout if is_read => ("504 Gateway Timeout", [TEXT, ""], timeout("", "the allotted timeout")),
        // `FinishRequest`
        CallError::Timeout => {
            ("504 Gateway Timeout", [JSON, ""], timeout(KIND, "requested timeout - context deadline exceeded"))
        }
    };
    Response { status, headers: headers.concat(), body: body + "\n" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_api_server_answers_in_its_own_words() {
        let overloaded = "HTTP/1.1 429 Too Many Requests\r\nContent-Type: text/plain; charset=utf-8\r\n\
            Retry-After: 1\r\nX-Content-Type-Options: nosniff\r\nContent-Length: 43\r\nConnection: close\r\n\r\n\
            Too many requests, please try again later.\n";
        assert_eq!(of_kubernetes(CallError::Overloaded, true).to_bytes(), overloaded.as_bytes());
        let body =
            |error, is_read| serde_json::from_str::<serde_json::Value>(&of_kubernetes(error, is_read).body).unwrap();
        let internal = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "message": ETCD_TIMEOUT,
            "code": 500,
        });
        assert_eq!(body(CallError::Internal, false), internal);
        assert_eq!(body(CallError::Unavailable, false)["reason"], "ServiceUnavailable");
        assert_eq!([true, false].map(|is_read| body(CallError::Timeout, is_read)["code"].clone()), [504, 504]);
    }
}
