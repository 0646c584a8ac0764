//! Asks the leader to promote a learner, on behalf of a client of this member: only the leader knows whether the
//! learner has caught up. etcd's counterpart is `promoteMemberHTTP` in `server/etcdserver/cluster_util.go`.
use std::time::Duration;

use bytes::Bytes;
use detcd_core::{
    error::RequestError,
    state_machine::membership::Member,
    types::{ClusterId, MemberId},
};
use http::{HeaderMap, Request, StatusCode, header::AUTHORIZATION};
use http_body_util::Empty;

use crate::{
    config::parse_url,
    gate::Credentials,
    peers::{Leader, client, client::AskError},
    runtime::host::Host,
};

/// The header that forwards the common name from the client's certificate. It is specific to detcd: etcd forwards only
/// tokens.
const CERTIFICATE_NAME: &str = "X-Detcd-Certificate-Name";
/// The leader's errors that are recognised by the text of its answer, because they have no HTTP status of their own.
const TOLD_BY_TEXT: [RequestError; 8] = {
    use RequestError::*;
    [NotEnoughStarted, Timeout, TimeoutLeaderFailed, Stopped, UserEmpty, UserNotFound, InvalidToken, PermissionDenied]
};

/// Returns the credentials of the client on whose behalf a member asks.
pub fn credentials(headers: &HeaderMap, trusts_name: bool) -> Credentials {
    let name = headers.get(CERTIFICATE_NAME).filter(|_| trusts_name);
    let name = name.and_then(|name| str::from_utf8(name.as_bytes()).ok()).map(Into::into);
    Credentials::new(headers, name.as_ref())
}

/// Asks the leader to promote a learner, and returns the members afterwards. Fails with the leader's error, or with
/// `None` if that member could not be reached or does not lead.
///
/// A request whose answer is lost fails with a timeout, because the leader may have promoted the learner. A second
/// attempt would then be told that the member is not a learner, which promises that nothing has happened.
pub async fn ask_to_promote(
    host: &Host,
    cluster: ClusterId,
    leader: &Leader,
    who: &Credentials,
    learner: MemberId,
    within: Duration,
) -> Result<Vec<Member>, Option<RequestError>> {
    let dialling = async { Ok(client::dial(host, &leader.urls).await?) };
    let (url, _) = client::in_time(host, within, dialling).await.map_err(|_| None)?;
    let (address, _) = parse_url(url).ok_or(None)?;
    let request = Request::post(format!("/members/promote/{}", learner.0)).header("Host", address);
    let request = match (&who.token, &who.certificate_name) {
        (Some(token), _) => request.header(AUTHORIZATION, token),
        (None, Some(name)) => {
            request.header(CERTIFICATE_NAME, name.as_bytes()).header("X-Etcd-Cluster-ID", cluster.to_string())
        }
        (None, None) => request,
    };
    let request = request.body(Empty::<Bytes>::new()).map_err(|_| None)?;
    let answer = client::ask(host, url, request, within).await.map_err(|error| match error {
        AskError::Connect(_) => None,
        _ => Some(RequestError::Timeout),
    })?;
    match answer.status() {
        StatusCode::OK => serde_json::from_slice(answer.body()).map_err(|_| Some(RequestError::Timeout)),
        status => Err(error_of(status, &String::from_utf8_lossy(answer.body()))),
    }
}

/// Returns the error that the leader's answer stands for, or `None` if the request had no effect and may be repeated.
fn error_of(status: StatusCode, text: &str) -> Option<RequestError> {
    match (status, text.trim().strip_prefix("etcdserver: ")) {
        (StatusCode::NOT_FOUND, _) => Some(RequestError::MemberNotFound),
        // etcd uses this status in two cases: the member is not a learner, or the learner is not ready. Only the
        // response text tells them apart.
        (StatusCode::PRECONDITION_FAILED, _) if text.contains(&RequestError::LearnerNotReady.to_string()) => {
            Some(RequestError::LearnerNotReady)
        }
        (StatusCode::PRECONDITION_FAILED, _) => Some(RequestError::NotLearner),
        // etcd gives no reason for its other errors, and some of them come after it has proposed the change.
        (StatusCode::INTERNAL_SERVER_ERROR, None) => Some(RequestError::Timeout),
        (_, reason) => TOLD_BY_TEXT.into_iter().find(|error| reason == Some(&error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promotion_is_repeated_only_if_it_surely_had_no_effect() {
        let failed = |text: &str| error_of(StatusCode::INTERNAL_SERVER_ERROR, text);
        let of_detcd = |error: RequestError| failed(&format!("etcdserver: {error}\n"));
        assert_eq!(failed("Internal Server Error\n"), Some(RequestError::Timeout));
        assert_eq!(of_detcd(RequestError::Stopped), Some(RequestError::Stopped));
        assert_eq!(of_detcd(RequestError::NotLeader), None);
        assert_eq!(error_of(StatusCode::SERVICE_UNAVAILABLE, "this member has no cluster yet"), None);
    }
}
