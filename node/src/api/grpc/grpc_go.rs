//! Imitates grpc-go, etcd's gRPC library: the errors that it returns by itself, and the way it writes a status. Some
//! clients compare these bytes.
use std::fmt::Write;

use http::{HeaderMap, HeaderValue, Request, Response};
use tonic::{Code, Status};

use crate::metrics::Method;

/// The services that etcd does not have. Only these are missing from the metrics' list of methods.
const OWN_SERVICES: [&str; 2] = ["detcdpb.Repair", "detcdpb.Usage"];
pub const CONTENT_TYPE: &str = "application/grpc";

/// Returns the error with which grpc-go would reject this request before any handler runs, or `None` if grpc-go would
/// accept it. `method` is the method that the request's path names, or `None` if that is unknown.
pub fn refusal<B>(request: &Request<B>, method: Option<Method>) -> Option<Status> {
    if method.is_none() {
        let path = request.uri().path();
        // These error texts are the same as in grpc-go's `Server.handleStream`.
        let text = match path.strip_prefix('/').and_then(|path| path.rsplit_once('/')) {
            Some((service, _)) if OWN_SERVICES.contains(&service) => return None,
            Some((service, name)) if Method::has_service(service) => {
                format!("unknown method {name} for service {service}")
            }
            Some((service, _)) => format!("unknown service {service}"),
            None => format!("malformed method name: {path:?}"),
        };
        return Some(Status::unimplemented(text));
    }
    let encoding = request.headers().get("grpc-encoding")?.as_bytes();
    if matches!(encoding, b"" | b"identity" | b"gzip") {
        return None;
    }
    let encoding = String::from_utf8_lossy(encoding);
    Some(Status::unimplemented(format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}")))
}

/// Returns the content type for the response, if the request's content type has a subtype such as `+proto`. grpc-go
/// finds the subtype with `grpcutil.ContentSubtype`.
pub fn with_subtype(asked: &HeaderValue) -> Option<HeaderValue> {
    match asked.as_bytes().get(CONTENT_TYPE.len()..)? {
        [b'+' | b';', subtype @ ..] if !subtype.is_empty() => {
            HeaderValue::from_bytes(&[CONTENT_TYPE.as_bytes(), b"+", subtype].concat()).ok()
        }
        _ => None,
    }
}

/// Builds a trailers-only response, which carries a status and no message.
pub fn only<B: Default>(status: Status) -> Response<B> {
    let mut response = status.into_http();
    rewrite_status(response.headers_mut(), true);
    response
}

/// Rewrites the error that tonic has put into these headers or trailers, if there is one.
pub fn rewrite_status(headers: &mut HeaderMap, is_unary: bool) {
    let Some(status) = Status::from_header_map(headers).filter(|status| status.code() != Code::Ok) else { return };
    let status = reword(&status, is_unary).unwrap_or(status);
    headers.insert(Status::GRPC_STATUS, i32::from(status.code()).into());
    headers.insert(Status::GRPC_MESSAGE, encode(status.message()));
}

/// If `status` is tonic's or prost's error for a request that is too large or malformed, returns the error that grpc-go
/// would give instead.
fn reword(status: &Status, is_unary: bool) -> Option<Status> {
    let text = status.message();
    let mut numbers = text.split(|c: char| !c.is_ascii_digit()).filter(|digits| !digits.is_empty());
    if text.starts_with("Error, decoded message length too large: ") {
        let text = format!("grpc: received message larger than max ({} vs. {})", numbers.next()?, numbers.next()?);
        return Some(Status::resource_exhausted(text));
    }
    let reason = text.strip_prefix("failed to decode Protobuf message: ")?;
    let what = if is_unary { "error unmarshalling request" } else { "failed to unmarshal the received message" };
    Some(Status::internal(format!("grpc: {what}: {reason}")))
}

/// Percent-encodes a status message as grpc-go's `encodeGrpcMessage` does. tonic would also encode spaces, quotes and
/// other punctuation.
fn encode(message: &str) -> HeaderValue {
    let mut text = String::with_capacity(message.len());
    for (at, byte) in message.bytes().enumerate() {
        // A value must not begin or end with a space (RFC 9113, 8.2.1), and strict clients would reset the stream.
        let is_inner_space = byte == b' ' && at > 0 && at + 1 < message.len();
        if is_inner_space || byte.is_ascii_graphic() && byte != b'%' {
            text.push(byte.into());
        } else {
            let _ = write!(text, "%{byte:02X}");
        }
    }
    text.try_into().expect("it has only printable ASCII")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_percent_signs_and_what_is_not_printable_are_encoded() {
        for (message, expected) in [
            ("a \"b\" #<>`?{}~", "a \"b\" #<>`?{}~"),
            ("100% \u{e9}\t\n\x7f", "100%25 %C3%A9%09%0A%7F"),
            ("  a b  ", "%20 a b %20"),
        ] {
            let response = only::<()>(Status::not_found(message));
            assert_eq!(response.headers()["grpc-message"], expected);
            assert_eq!(Status::from_header_map(response.headers()).unwrap().message(), message);
        }
    }
}
