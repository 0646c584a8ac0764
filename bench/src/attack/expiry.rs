//! This attack makes many leases expire at the same time. Each lease has one key.
use std::time::{Duration, Instant, SystemTime};

use detcd_node::proto::etcdserverpb::{
    LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request,
};
use futures::future::try_join_all;
use tokio::time::sleep;
use tonic::Status;

use crate::{
    Failure,
    client::{Connection, Endpoint, make_calls, watches::prefix},
};

const LEASES: u64 = 100_000;
/// The id of the first lease. Other attacks use ids below it, and ids from 200,000 on.
const FIRST_ID: i64 = 1_000;
/// The number of leases that a client grants at a time. Their keys fit into one transaction.
const BATCH: u64 = 100;
/// The number of trial leases, which are granted first to measure how long granting takes. They expire before the
/// others.
const TRIAL: u64 = 4_000;
const TRIAL_LIFE: Duration = Duration::from_secs(5);
/// A safety factor in case the servers slow down: the leases' lifetime includes the expected time to grant them,
/// multiplied by this number.
const RESERVE: u32 = 2;
/// The preparation ends this long before the leases expire. TTLs are whole numbers of seconds, so the first lease
/// expires up to a second before the last one.
const BEFORE: Duration = Duration::from_secs(3);
const KEYS: &str = "expiring/";
const POLL: Duration = Duration::from_millis(100);

/// Grants the leases and writes their keys. Returns a little before the leases expire.
pub async fn prepare(endpoints: &[Endpoint]) -> Result<(), Failure> {
    let grant_all = async |first: u64, count: u64, end| {
        let grant = async |connection: &mut Connection, number| grant(connection, first + number * BATCH, end).await;
        make_calls(endpoints, count / BATCH, grant).await
    };
    let begun = Instant::now();
    grant_all(LEASES, TRIAL, now() + TRIAL_LIFE).await?;
    let life = TRIAL_LIFE + BEFORE + begun.elapsed() * (LEASES / TRIAL) as u32 * RESERVE;
    let end = now() + life;
    grant_all(0, LEASES, end).await?;
    let left = end.saturating_sub(now() + BEFORE);
    if left.is_zero() {
        let limit = (life - BEFORE).as_secs();
        return Err(Failure::Run(format!("granting {LEASES} leases took more than {limit} s; stop other programs")));
    }
    sleep(left).await;
    Ok(())
}

/// Grants a batch of leases that expire at the Unix time `end`, and attaches one key to each. The key's value is `end`
/// in milliseconds.
async fn grant(connection: &mut Connection, first: u64, end: Duration) -> Result<(), Status> {
    let leases = (first..first + BATCH).map(|number| FIRST_ID + number as i64);
    let granted = leases.clone().map(|id| {
        let (mut client, ttl) = (connection.lease.clone(), end.saturating_sub(now()).as_secs() as i64);
        async move { client.lease_grant(LeaseGrantRequest { ttl, id }).await }
    });
    try_join_all(granted).await?;
    let puts = leases.map(|lease| {
        let (key, value) = (format!("{KEYS}{lease}").into(), end.as_millis().to_string().into());
        let put = PutRequest { key, value, lease, ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    });
    connection.kv.txn(TxnRequest { success: puts.collect(), ..Default::default() }).await?;
    Ok(())
}

/// Waits until the server has deleted all the leases' keys. Returns the time from the leases' expiry until then.
pub async fn wait(endpoint: &Endpoint) -> Result<Duration, Failure> {
    let failed = |status: Status| Failure::Run(format!("cannot read the keys of leases: {}", status.message()));
    let mut connection = Connection::open(endpoint).await?;
    let (key, range_end) = prefix(KEYS);
    let request = RangeRequest { key, range_end, limit: 1, ..Default::default() };
    let first = connection.kv.range(request.clone()).await.map_err(failed)?.into_inner();
    let end = first.kvs.first().and_then(|kv| std::str::from_utf8(&kv.value).ok()?.parse().ok());
    let end = end.map(Duration::from_millis).ok_or_else(|| Failure::Run("there are no keys of leases".into()))?;
    let count = RangeRequest { count_only: true, ..request };
    while connection.kv.range(count.clone()).await.map_err(failed)?.into_inner().count > 0 {
        sleep(POLL).await;
    }
    Ok(now().saturating_sub(end))
}

/// Returns the time since the Unix epoch. Unlike an `Instant`, it can be compared between processes.
fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().expect("it is after 1970")
}
