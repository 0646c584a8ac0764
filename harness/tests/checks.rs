//! These tests make each check pass and fail.
use std::{
    collections::BTreeMap,
    future::{Future, pending},
    time::Duration,
};

use detcd_node::proto::etcdserverpb::{LeaseGrantRequest, PutRequest, kv_client::KvClient, lease_client::LeaseClient};
use detcd_test::{Test, World};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// Expects that the run fails with a message that contains `expected`, or that it passes if `expected` is `None`.
#[track_caller]
fn check<F>(expected: Option<&str>, program: impl Fn(World) -> F + Send + Sync + 'static)
where
    F: Future<Output = ()> + 'static,
{
    match (expected, Test::default().seeds(1..=1).failure(program)) {
        (None, None) => {}
        (Some(expected), Some(failure)) if failure.why.contains(expected) => {}
        (expected, failure) => {
            let failure = failure.map(|failure| failure.to_string());
            panic!("expected {expected:?}, got {}", failure.as_deref().unwrap_or("no failure"));
        }
    }
}

async fn put(world: &World, key: &str, value: &str, lease: i64) {
    let request =
        PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), lease, ..Default::default() };
    KvClient::new(world.network().channel()).put(request).await.unwrap();
}

async fn grant(world: &World, ttl: i64) -> i64 {
    let request = LeaseGrantRequest { ttl, ..Default::default() };
    LeaseClient::new(world.network().channel()).lease_grant(request).await.unwrap().into_inner().id
}

#[test]
fn only_one_may_be_inside() {
    check(None, |world| async move {
        let job = world.exclusive("job");
        drop(job.enter("a"));
        let _b = job.enter("b");
        assert_eq!(job.entered(), 2);
    });
    check(Some("job: b enters while a is inside"), |world| async move {
        let job = world.exclusive("job");
        // A check also fails the run from a spawned task, where a service usually runs.
        tokio::spawn(async move {
            let _inside = (job.enter("a"), job.enter("b"));
            pending::<()>().await;
        });
        sleep(60 * SECOND).await;
    });
}

#[test]
fn the_end_of_a_process_leaves() {
    check(None, |world| async move {
        let job = world.exclusive("job");
        let own = job.clone();
        let program = world.start("a", move |_| {
            let inside = own.enter("a");
            async move {
                pending::<()>().await;
                drop(inside);
            }
        });
        sleep(SECOND).await;
        program.kill();
        sleep(SECOND).await;
        let _b = job.enter("b");
    });
}

#[test]
fn an_older_token_may_not_write() {
    check(None, |world| async move {
        let file = world.fenced("file");
        [(1, "a"), (1, "a"), (3, "b")].into_iter().for_each(|(token, who)| file.write(who, token));
        assert!(!file.write_if_newest("a", 1) && file.write_if_newest("b", 3));
        assert_eq!(file.newest(), Some(3));
    });
    check(Some("file: a writes with token 1, after b has written with token 3"), |world| async move {
        let file = world.fenced("file");
        file.write("b", 3);
        file.write("a", 1);
    });
}

#[test]
fn a_holder_has_its_key_and_its_lease() {
    check(None, |world| async move {
        let lease = grant(&world, 5).await;
        put(&world, "lock", "a", lease).await;
        let held = world.holds("a", "lock", lease);
        sleep(SECOND).await;
        drop(held);
        world.end_lease(lease).await;
        sleep(SECOND).await;
    });
    check(Some("the store does not have it any more"), |world| async move {
        let lease = grant(&world, 5).await;
        put(&world, "lock", "a", lease).await;
        let _held = world.holds("a", "lock", lease);
        sleep(60 * SECOND).await; // The lease is never renewed.
    });
    check(Some("in the store it has no lease"), |world| async move {
        let lease = grant(&world, 5).await;
        put(&world, "lock", "a", 0).await;
        let _held = world.holds("a", "lock", lease);
        sleep(SECOND).await;
    });
    check(Some("in the store it belongs to lease"), |world| async move {
        let (mine, other) = (grant(&world, 5).await, grant(&world, 5).await);
        put(&world, "lock", "b", other).await;
        let _held = world.holds("a", "lock", mine);
        sleep(SECOND).await;
    });
}

#[test]
fn a_cache_equals_the_store() {
    check(None, |world| async move {
        put(&world, "c/1", "x", 0).await;
        put(&world, "d", "of no interest", 0).await;
        world.equals_store("cache", "c/", || BTreeMap::from([("c/1", "x")])).await;
        world.equals_store("cache of all keys", "", || [("c/1", "x"), ("d", "of no interest")]).await;
        // A cache that is empty at first and catches up after five seconds passes, too.
        let (begin, own) = (world.now(), world.clone());
        let late = move || (own.now() > begin + 5 * SECOND).then_some(("c/1", "x"));
        world.equals_store("late cache", "c/", late).await;
    });
    check(Some("c/1 is \"y\" and should be \"x\"; c/2 is \"z\" and should be nothing"), |world| async move {
        put(&world, "c/1", "x", 0).await;
        world.equals_store("cache", "c/", || [("c/1", "y"), ("c/2", "z")]).await;
    });
}

#[test]
fn nothing_is_applied_twice() {
    check(None, |world| async move {
        let orders = world.applied("order");
        (1..=3).for_each(|order| orders.apply("a", order));
        assert_eq!(orders.count(), 3);
    });
    check(Some("order: b applies 7 again, which a applied at"), |world| async move {
        let orders = world.applied("order");
        orders.apply("a", 7);
        orders.apply("b", 7);
    });
}

#[test]
fn every_call_ends_in_its_time() {
    check(None, |world| async move {
        assert_eq!(
            world
                .in_time("a sleep", 2 * SECOND, async {
                    sleep(SECOND).await;
                    7
                })
                .await,
            7
        );
    });
    check(Some("a call without an answer has not ended after 5s"), |world| async move {
        world.in_time("a call without an answer", 5 * SECOND, pending::<()>()).await;
    });
}
