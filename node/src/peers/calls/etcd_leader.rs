//! Connections to a leader that runs etcd. It speaks only HTTP/1, so each request under way needs a connection of its
//! own.
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::{
    peers::client::{AskError, connect, read_answer},
    runtime::host::Host,
};

/// The maximum number of concurrent requests to the leader. Further requests wait.
const CONNECTIONS_MAX: usize = 64;
/// The longest time that a connection may be idle and still be reused. etcd closes a connection that has been idle for
/// 5 s.
const IDLE_MAX: Duration = Duration::from_secs(3);

pub struct EtcdLeader {
    pub url: String,
    permits: Semaphore,
    /// The idle connections, each with the time of its last answer, newest last.
    idle: Mutex<Vec<(SendRequest<Full<Bytes>>, Duration)>>,
}

impl EtcdLeader {
    pub fn new(url: String) -> EtcdLeader {
        EtcdLeader { url, permits: Semaphore::new(CONNECTIONS_MAX), idle: Mutex::default() }
    }

    /// Sends a request and reads the answer, which must not have more than `bytes_max` bytes.
    pub async fn ask(
        &self,
        host: &Host,
        request: Request<Full<Bytes>>,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, AskError> {
        let _permit = self.permits.acquire().await.expect("the semaphore is never closed");
        let mut connection = match self.take_idle(host.clock.now()) {
            Some(connection) => connection,
            None => connect(host, &self.url).await?,
        };
        connection.ready().await?;
        let answer = read_answer(connection.send_request(request).await?, bytes_max).await?;
        self.idle.lock().push((connection, host.clock.now()));
        Ok(answer)
    }

    fn take_idle(&self, now: Duration) -> Option<SendRequest<Full<Bytes>>> {
        let mut idle = self.idle.lock();
        idle.retain(|(connection, since)| !connection.is_closed() && now.saturating_sub(*since) < IDLE_MAX);
        idle.pop().map(|(connection, _)| connection)
    }
}
