//! Graceful shutdown: a member asks its clients to go elsewhere, answers the calls in progress, and only then stops.
use std::{convert::Infallible, future::Future, pin::pin, time::Duration};

use futures::{
    FutureExt,
    future::{Shared, select},
};
use tokio::sync::{mpsc, oneshot};

use crate::runtime::host::{BoxFuture, Clock};

/// Tells each client's connection that the member is about to stop.
#[derive(Clone)]
pub struct ShutdownSignal {
    sent: Shared<BoxFuture<'static, ()>>,
    /// A channel end that is never written to. The channel closes when the last copy of the signal is dropped, which
    /// tells the code that sent the signal that all connections have ended.
    _connections: mpsc::Sender<Infallible>,
}

pub struct ShutdownSender {
    signal: oneshot::Sender<()>,
    connections: mpsc::Receiver<Infallible>,
}

pub fn shutdown_signal() -> (ShutdownSender, ShutdownSignal) {
    let (signal, sent) = oneshot::channel();
    let (kept, connections) = mpsc::channel(1);
    let sent = async move {
        // An error means that the sender was dropped, so the member will not be asked to stop.
        if sent.await.is_err() {
            std::future::pending().await
        }
    };
    (ShutdownSender { signal, connections }, ShutdownSignal { sent: sent.boxed().shared(), _connections: kept })
}

impl ShutdownSignal {
    /// Waits for the signal.
    pub fn sent(&self) -> impl Future<Output = ()> + Send + use<> {
        let signal = self.clone();
        async move { signal.sent.clone().await }
    }
}

impl ShutdownSender {
    /// Asks all connections to end. Returns once they have, or after this time.
    pub async fn send(mut self, clock: &dyn Clock, within: Duration) {
        let _ = self.signal.send(()); // There may be no connection to receive it.
        select(pin!(self.connections.recv()), clock.sleep(within)).await;
    }
}
