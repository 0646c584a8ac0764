//! Several instances of this service elect one leader.
//!
//! An instance that is cut off from the cluster gets no answer to its lease renewals. The old form waits for one, and
//! keeps leading after its lease has expired and another instance has taken over. The fixed form stops before that.
use std::{convert::Infallible, time::Duration};

use etcd_client::{Client, Error};
use tokio::time::{Instant, sleep};

use crate::{
    Form,
    lease::{self, TTL_S},
};

/// `lead` runs while this instance leads, and is dropped when it must stop.
pub async fn run(client: Client, name: &str, form: Form, lead: impl AsyncFn() -> Infallible) {
    loop {
        // An error means that the cluster does not answer.
        let _ = serve_term(client.clone(), name, form, &lead).await;
        sleep(Duration::from_secs(1)).await;
    }
}

async fn serve_term(
    mut client: Client,
    name: &str,
    form: Form,
    lead: impl AsyncFn() -> Infallible,
) -> Result<(), Error> {
    let begin = Instant::now();
    let lease = client.lease_grant(TTL_S, None).await?.id();
    let renewing = {
        let client = client.clone();
        async move {
            match form {
                Form::Old => renew_carelessly(client, lease).await,
                Form::Fixed => lease::renew(client, lease, begin).await,
            }
        }
    };
    let leading = async {
        client.campaign("scheduler", name, lease).await?;
        match lead().await {}
    };
    tokio::select! { biased; () = renewing => Ok(()), result = leading => result }
}

/// Renews the lease, and returns only when a member says that it has expired.
async fn renew_carelessly(mut client: Client, lease: i64) {
    loop {
        match client.lease_keep_alive(lease).await {
            Err(Error::LeaseKeepAliveError(_)) => return,
            // The cluster does not answer. It may do so later.
            Ok(_) | Err(_) => sleep(Duration::from_secs(1)).await,
        }
    }
}
