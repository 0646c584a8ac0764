//! `/debug/pprof/`: profiles for `go tool pprof`, with `--enable-pprof`.
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode, Uri};
use http_body_util::Full;
use tonic::body::Body;

use super::pages::{PLAIN, text};
use crate::runtime::host::{Probe, Profile};

const CPU: &str = "/debug/pprof/profile";
const HEAP: &str = "/debug/pprof/heap";
pub const PATHS: [&str; 2] = [CPU, HEAP];

/// The default duration of a CPU profile, as in Go.
const SECONDS_DEFAULT: u64 = 30;
const SECONDS_MAX: u64 = 3_600;

/// Answers a request for one of [`PATHS`].
pub async fn respond(probe: &dyn Probe, uri: &Uri) -> Response<Body> {
    let seconds =
        uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("seconds=")?.parse().ok());
    let seconds = seconds.filter(|seconds| *seconds > 0).unwrap_or(SECONDS_DEFAULT).min(SECONDS_MAX);
    let kind = if uri.path() == CPU { Profile::Cpu(Duration::from_secs(seconds)) } else { Profile::Heap };
    let Some(profile) = probe.profile(kind) else {
        return text(StatusCode::NOT_FOUND, PLAIN, "404 page not found\n".into());
    };
    match profile.await {
        Ok(bytes) => Response::new(Body::new(Full::new(Bytes::from(bytes)))),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, PLAIN, format!("cannot make the profile: {error}\n")),
    }
}
