//! The real client uses a watch, a lock and a compaction on three members, which are killed and restarted meanwhile.
//!
//! `MADSIM_TEST_SEED=7 madsim/run` tries another seed.
use std::{env, time::Duration};

use detcd_madsim::{Cluster, channel};
use etcd_client::{Channel, Client, Error, GetOptions, LockOptions, WatchOptions, WatchStream};
use madsim::{
    runtime::{Builder, Handle},
    time::{TimeHandle, sleep, timeout},
};

/// The results of one simulation, which depend on its seed.
#[derive(Debug, PartialEq)]
struct Outcome {
    killed_leader: usize,
    lock_key: Vec<u8>,
    elapsed: Duration,
}

#[test]
fn a_watch_a_lock_and_a_compaction_outlive_kills_and_a_seed_repeats() {
    let seed = env::var("MADSIM_TEST_SEED").map_or(1, |seed| seed.parse().expect("the seed is a number"));
    let outcome = simulate(seed);
    assert_eq!(outcome, simulate(seed));
    assert_ne!(outcome, simulate(seed + 1));
}

/// Runs the simulation as `#[madsim::test]` does, but with the given seed.
fn simulate(seed: u64) -> Outcome {
    let builder = Builder { seed, time_limit: Some(Duration::from_secs(120)), ..Builder::from_env() };
    builder.run(|| async {
        let cluster = Cluster::start(&[[10, 0, 0, 1].into(), [10, 0, 0, 2].into(), [10, 0, 0, 3].into()]);
        let service = Handle::current().create_node().ip([10, 0, 1, 1].into()).build();
        service.spawn(story(cluster)).await.unwrap().unwrap()
    })
}

async fn story(cluster: Cluster) -> Result<Outcome, Error> {
    let madsim = Handle::current();
    let leader = find_leader(&cluster).await?;
    let mut client = connect(&cluster.endpoints).await?;
    // A watch and a call that waits for a lock both fail if their member dies. So they go to a follower, which stays up
    // when the leader is killed.
    let mut follower = connect(&[&cluster.endpoints[(leader + 1) % 3]]).await?;

    let mut watch = follower.watch("job", None).await?;
    assert!(watch.message().await?.unwrap().created());
    let first_revision = client.put("job", "one", None).await?.header().unwrap().revision();
    assert_eq!(next_value(&mut watch).await?, "one");

    let held = lock(client.clone()).await?;
    let waiting = madsim::task::spawn(lock(follower.clone()));
    sleep(Duration::from_secs(1)).await;

    // Kill the leader. The other members elect a new one, the watch continues, and the lock keeps its holder.
    madsim.kill(cluster.nodes[leader]);
    assert_eq!(read(&mut client).await.unwrap(), "one");
    let second_revision = client.put("job", "two", None).await?.header().unwrap().revision();
    assert_eq!(next_value(&mut watch).await?, "two");
    assert!(!waiting.is_finished(), "the lock has two holders");
    client.unlock(held.clone()).await?;
    let lock_key = waiting.await.unwrap()?;
    assert_ne!(lock_key, held);
    client.compact(second_revision, None).await?;

    // The old leader catches up with the put and the compaction.
    madsim.restart(cluster.nodes[leader]);
    let mut restarted = connect(&[&cluster.endpoints[leader]]).await?;
    assert_eq!(read(&mut restarted).await.unwrap(), "two");
    let old = restarted.get("job", Some(GetOptions::new().with_revision(first_revision))).await;
    assert!(old.unwrap_err().to_string().contains("required revision has been compacted"));
    let mut late = restarted.watch("job", Some(WatchOptions::new().with_start_revision(first_revision))).await?;
    assert!(late.message().await?.unwrap().created());
    assert_eq!(late.message().await?.unwrap().compact_revision(), second_revision);

    // Kill all members, so that the data survives only on their disks.
    cluster.nodes.iter().for_each(|node| madsim.kill(node));
    assert!(client.get("job", None).await.is_err());
    cluster.nodes.iter().for_each(|node| madsim.restart(node));
    assert_eq!(read(&mut client).await.unwrap(), "two");

    Ok(Outcome { killed_leader: leader, lock_key, elapsed: TimeHandle::current().elapsed() })
}

async fn connect(endpoints: &[impl AsRef<str>]) -> Result<Client, Error> {
    Client::from_channel(Channel::Custom(channel(endpoints)), None).await
}

/// Waits until every member serves, and returns the leader's index in `cluster.endpoints`.
async fn find_leader(cluster: &Cluster) -> Result<usize, Error> {
    let mut leader = None;
    for (at, endpoint) in cluster.endpoints.iter().enumerate() {
        let mut member = connect(&[endpoint]).await?;
        read(&mut member).await;
        let status = member.status().await?;
        if status.leader() == status.header().unwrap().member_id() {
            leader = Some(at);
        }
    }
    Ok(leader.expect("a cluster that serves has a leader"))
}

/// Reads the job, and tries again until the cluster has a leader.
async fn read(client: &mut Client) -> Option<String> {
    loop {
        if let Ok(Ok(answer)) = timeout(Duration::from_secs(1), client.get("job", None)).await {
            return answer.kvs().first().map(|kv| kv.value_str().unwrap().to_owned());
        }
        sleep(Duration::from_millis(100)).await;
    }
}

async fn next_value(watch: &mut WatchStream) -> Result<String, Error> {
    let answer = watch.message().await?.unwrap();
    let [event] = answer.events() else { panic!("one put is one event: {answer:?}") };
    Ok(event.kv().unwrap().value_str()?.to_owned())
}

/// Acquires the lock, waiting if necessary, and returns the holder's key.
async fn lock(mut client: Client) -> Result<Vec<u8>, Error> {
    let lease = client.lease_grant(60, None).await?.id();
    Ok(client.lock("lock", Some(LockOptions::new().with_lease(lease))).await?.key().to_vec())
}
