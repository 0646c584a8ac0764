//! This server registers its address in etcd, so that clients can find it.
//!
//! The stream of lease renewals ends when the member at its other end stops. In the old form, the task that renews the
//! lease ends with it and the server does not notice: it keeps serving, but its address is gone. The fixed form
//! registers again.
use std::{convert::Infallible, time::Duration};

use etcd_client::{Client, Error, PutOptions};
use tokio::time::{Instant, sleep};

use crate::{
    Form,
    lease::{self, TTL_S},
};

/// `serve` gets the lease of the registration. It runs while the server is registered, and is dropped when it is not.
pub async fn run(client: Client, name: &str, form: Form, serve: impl AsyncFn(i64) -> Infallible) {
    loop {
        // An error means that the cluster does not answer.
        let _ = register(client.clone(), name, form, &serve).await;
        sleep(Duration::from_millis(200)).await;
    }
}

async fn register(
    mut client: Client,
    name: &str,
    form: Form,
    serve: impl AsyncFn(i64) -> Infallible,
) -> Result<(), Error> {
    let begin = Instant::now();
    let lease = client.lease_grant(TTL_S, None).await?.id();
    client.put(format!("servers/{name}"), "10.0.0.1:80", Some(PutOptions::new().with_lease(lease))).await?;
    match form {
        Form::Old => {
            tokio::spawn(renew_in_background(client, lease));
            match serve(lease).await {}
        }
        Form::Fixed => {
            tokio::select! { biased; () = lease::renew(client, lease, begin) => Ok(()), never = serve(lease) => match never {} }
        }
    }
}

async fn renew_in_background(mut client: Client, lease: i64) -> Result<(), Error> {
    let (mut keeper, mut answers) = client.lease_keep_alive(lease).await?;
    while answers.message().await?.is_some() {
        sleep(Duration::from_secs(1)).await;
        keeper.keep_alive().await?;
    }
    Ok(())
}
