//! An operator prepares a downgrade to etcd 3.5, and then cancels it.
use detcd_sim_core::faults::context::Injection;
use detcd_world::addresses::client_url;

use super::exchange::{Exchange, is_excuse};
use crate::trials;

/// The number of election timeouts that the last request may take after the end of the fault.
const CANCEL_ELECTIONS: u32 = 2;
const WRONG_TARGET: &str = "400 …invalid downgrade target version…";

/// Enables a downgrade, and then cancels it. Returns 1 if the cluster version was lowered and raised again.
///
/// If a request gets no answer, the state of the downgrade is unknown, because the request's entry may be applied
/// at any later time. A `downgrade` fault therefore begins only if the previous one has run to completion.
pub async fn run(injection: &Injection<'_>) -> u64 {
    let state = &injection.context.state;
    if std::mem::replace(&mut state.lock().may_be_downgrading, true) {
        return 0;
    }
    let may_begin = refuse_mistakes(injection).await.is_some();
    let is_done = may_begin && go_down_and_up(injection).await.is_some();
    if may_begin && !is_done {
        // The downgrade stopped halfway. Cancelling it puts the cluster back as it was, if the cluster can be
        // reached.
        let url = client_url(injection.target());
        let timeout = CANCEL_ELECTIONS * injection.context.election;
        request("CANCEL", "").make(injection.context.operator.net(), &url, timeout).await;
    }
    state.lock().may_be_downgrading = may_begin && !is_done;
    u64::from(is_done)
}

/// Sends three downgrade requests that do not change the cluster: a validation, a request for an invalid target
/// version, and a cancellation.
async fn refuse_mistakes(injection: &Injection<'_>) -> Option<()> {
    wait_for_version(injection, "3.6.0").await?;
    ask(injection, "VALIDATE", "3.5", &[r#"200 …"version":"3.6"}"#]).await?;
    ask(injection, "ENABLE", "3.4", &[WRONG_TARGET]).await?;
    ask(injection, "CANCEL", "", &[r#"200 …"version":"3.6"}"#]).await
}

async fn go_down_and_up(injection: &Injection<'_>) -> Option<()> {
    ask(injection, "ENABLE", "3.5.0", &[r#"200 …"version":"3.6"}"#]).await?;
    ask(injection, "VALIDATE", "3.5", &["400 …cluster has a downgrade job in progress…", WRONG_TARGET]).await?;
    wait_for_version(injection, "3.5.0").await?;
    ask(injection, "VALIDATE", "3.5", &[WRONG_TARGET]).await?;
    let status = Exchange::post("maintenance/status", "");
    judge(injection, &status, &[r#"200 …"downgradeInfo":{"enabled":true,"targetVersion":"3.5.0"}…"#]).await?;
    ask(injection, "CANCEL", "", &[r#"200 …"version":"3.5"}"#]).await?;
    wait_for_version(injection, "3.6.0").await
}

async fn ask(injection: &Injection<'_>, action: &str, version: &str, expected: &[&str]) -> Option<()> {
    judge(injection, &request(action, version), expected).await
}

fn request(action: &str, version: &str) -> Exchange {
    Exchange::post("maintenance/downgrade", &format!(r#"{{"action":"{action}","version":"{version}"}}"#))
}

async fn judge(injection: &Injection<'_>, exchange: &Exchange, expected: &[&str]) -> Option<()> {
    let answer = make(injection, exchange).await.filter(|answer| !is_excuse(answer))?;
    trials::record(injection, &format!("{}, {exchange}", injection.target()), expected, &answer);
    Some(())
}

async fn wait_for_version(injection: &Injection<'_>, version: &str) -> Option<()> {
    let wanted = format!(r#""etcdcluster":"{version}""#);
    while !injection.time_left().is_zero() {
        if make(injection, &Exchange::get("/version")).await.is_some_and(|answer| answer.contains(&wanted)) {
            return Some(());
        }
        injection.context.sleep(injection.time_left().min(injection.context.election)).await;
    }
    None
}

async fn make(injection: &Injection<'_>, exchange: &Exchange) -> Option<String> {
    let url = client_url(injection.target());
    Some(exchange.make(injection.context.operator.net(), &url, injection.time_left()).await?.text)
}
