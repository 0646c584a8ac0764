//! Plain HTTP at the URLs for clients: the JSON gateway, and the `pages` for monitoring. Access from browsers can be
//! restricted, as in etcd (`createAccessController` in `server/embed/serve.go`).
pub mod gateway;
pub mod pages;
pub mod profiles;

use std::sync::Arc;

use http::{
    HeaderValue, Method, Request, Response, StatusCode, Uri,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST, HeaderName,
        LOCATION, ORIGIN,
    },
};
use tonic::body::Body;

use self::{gateway::websocket, pages::plain};
use super::Api;
use crate::net::http2::late_data;

/// The protocols that one client URL serves.
#[derive(Debug, Clone, Copy)]
pub struct Served {
    pub grpc: bool,
    pub http: bool,
    /// Whether all clients of this port use TLS. False for a port that also serves clients without TLS.
    pub has_tls: bool,
}

pub async fn respond(api: Arc<Api>, served: Served, request: Request<late_data::Request>) -> Response<Body> {
    if !served.http {
        let text = "This URL serves only gRPC. Use one of --listen-client-http-urls.\n";
        return plain(StatusCode::NOT_FOUND, text.to_owned());
    }
    let host = host(&request);
    if !served.has_tls && !is_listed(&api.web.hosts, host) {
        tracing::warn!(target: "node", host, "rejecting HTTP request to prevent DNS rebinding attacks");
        let text = format!(
            "The Host header {host:?} is not allowed, because a web site could use it to reach this member through a browser \
             (CVE-2018-5702). Add the name to --host-whitelist.\n"
        );
        return plain(StatusCode::MISDIRECTED_REQUEST, text);
    }
    let is_for_gateway = api.web.has_gateway && gateway::has(request.uri().path());
    if is_for_gateway && api.certificate_name.is_some() && api.overview.auth().is_enabled() {
        // Like etcd, refuse to identify a gateway client by its certificate. A browser would present its certificate on
        // behalf of any web site that sends a request.
        let text = "CommonName of client sending a request against gateway will be ignored and not used as expected\n";
        return plain(StatusCode::BAD_REQUEST, text.to_owned());
    }
    let origin = match request.headers().get(ORIGIN) {
        // Send no CORS headers for any other path. With TLS a browser speaks HTTP/2, so they would let a web site call
        // gRPC.
        _ if !is_for_gateway && !pages::has(request.uri().path()) => None,
        _ if is_listed(&api.web.origins, "*") => Some(HeaderValue::from_static("*")),
        Some(origin) if origin.to_str().is_ok_and(|origin| is_listed(&api.web.origins, origin)) => Some(origin.clone()),
        _ => None,
    };
    let mut response = if request.method() == Method::OPTIONS {
        Response::new(Body::empty())
    } else if let Some(redirect) = redirect(request.uri()) {
        redirect
    } else if is_for_gateway && websocket::is_asked_for(&request) {
        // Check the origin here, because a browser lets every web site open a WebSocket and read the answers.
        if request.headers().contains_key(ORIGIN) && origin.is_none() {
            return plain(StatusCode::FORBIDDEN, "This web site is not in --cors.\n".into());
        }
        websocket::accept(&api, request)
    } else if profiles::PATHS.contains(&request.uri().path()) {
        profiles::respond(&*api.host.probe, request.uri()).await
    } else if is_for_gateway {
        gateway::respond(api, request).await
    } else {
        pages::respond(&api.pages, &request).await
    };
    // A WebSocket handshake gets no CORS headers, because etcd hijacks the connection and writes the handshake without
    // them.
    if let Some(origin) = origin.filter(|_| response.status() != StatusCode::SWITCHING_PROTOCOLS) {
        let mut allow = |name: HeaderName, value| response.headers_mut().insert(name, value);
        allow(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"));
        allow(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("accept, content-type, authorization"));
        allow(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    }
    response
}

/// Redirects a path with repeated slashes, such as `//health`, to `/health`, as Go's `ServeMux` does. Clients request
/// such paths if their endpoint ends with a slash.
fn redirect(uri: &Uri) -> Option<Response<Body>> {
    let mut path = uri.path().contains("//").then(|| uri.path().to_owned())?;
    while path.contains("//") {
        path = path.replace("//", "/");
    }
    // Redirect only to known paths, because a browser could take any other path for the address of another site.
    if !gateway::has(&path) && !pages::has(&path) {
        return None;
    }
    let location = uri.query().map_or_else(|| path.clone(), |query| format!("{path}?{query}"));
    Response::builder().status(StatusCode::TEMPORARY_REDIRECT).header(LOCATION, location).body(Body::empty()).ok()
}

/// Returns the host name or address that the request is addressed to, without the port.
fn host<B>(request: &Request<B>) -> &str {
    let header = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let host = header.or_else(|| Some(request.uri().authority()?.as_str())).unwrap_or_default();
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name.trim_matches(['[', ']']),
        _ => host,
    }
}

/// Returns whether a list of [`WebAccess`](crate::config::WebAccess) allows this name.
fn is_listed(allowed: &[String], name: &str) -> bool {
    allowed.is_empty() || allowed.iter().any(|allowed| allowed == "*" || allowed == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_is_compared_without_its_port() {
        for (header, expected) in
            [("a.example:2379", "a.example"), ("a.example", "a.example"), ("[::1]:2379", "::1"), ("", "")]
        {
            assert_eq!(host(&Request::builder().header(HOST, header).body(()).unwrap()), expected);
        }
        assert_eq!(host(&Request::builder().uri("http://b.example:80/v3").body(()).unwrap()), "b.example");
    }
}
