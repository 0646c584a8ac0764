//! A test passes only if its checks ran, and if no work was left outside of the simulation.
use std::{
    env,
    future::{Future, pending, ready},
    panic::{AssertUnwindSafe, catch_unwind},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use detcd_node::proto::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};
use detcd_test::{Test, World};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

const SECOND: Duration = Duration::from_secs(1);

fn test() -> Test {
    Test::default().seeds(1..=2)
}

/// Asserts that the library rejects the test for proving nothing: no run fails, but it panics with a message that
/// contains all `expected` texts.
#[track_caller]
fn proves_nothing<F>(test: Test, expected: &[&str], program: impl Fn(World) -> F + Send + Sync + 'static)
where
    F: Future<Output = ()> + 'static,
{
    let panic = catch_unwind(AssertUnwindSafe(|| test.failure(program))).expect_err("the test proves nothing");
    let text = panic.downcast_ref::<String>().unwrap();
    for expected in expected {
        assert!(text.contains(expected), "expected {expected}, got:\n{text}");
    }
}

async fn put(world: &World) {
    let request = PutRequest { key: "a".into(), value: "1".into(), ..Default::default() };
    KvClient::new(world.network().channel()).put(request).await.unwrap();
}

#[test]
fn a_service_that_ends_at_its_first_error_does_not_pass() {
    let expected = [
        "these checks never ran with seeds 1 to 2",
        "exclusive(\"job\") at harness/tests/proof.rs:",
        "fenced(\"file\") at harness/tests/proof.rs:",
        "applied(\"order\") at harness/tests/proof.rs:",
        "`Test::need_not_run`",
        "call 1 fails with OutOfRange",
        "page.html",
    ];
    proves_nothing(test(), &expected, |world| async move {
        let checks = (world.exclusive("job"), world.fenced("file"), world.applied("order"));
        world.start("a", move |network| {
            let (job, file, orders) = checks.clone();
            async move {
                let future = RangeRequest { key: "a".into(), revision: 99, ..Default::default() };
                if KvClient::new(network.channel()).range(future).await.is_ok() {
                    let _inside = job.enter("a");
                    file.write("a", 1);
                    orders.apply("a", 1);
                }
            }
        });
        sleep(10 * SECOND).await;
    });
}

#[test]
fn a_check_that_is_cut_short_has_not_run() {
    proves_nothing(test(), &["holds(\"a\") at harness/tests/proof.rs:"], |world| async move {
        drop(world.holds("a", "lock", 7));
        sleep(5 * SECOND).await;
    });
    proves_nothing(test(), &["in_time(\"a call\") at harness/tests/proof.rs:"], |world| async move {
        world.in_time("another call", SECOND, ready(())).await;
        tokio::spawn(async move { world.in_time("a call", 5 * SECOND, pending::<()>()).await });
        sleep(SECOND).await;
    });
    proves_nothing(test(), &["equals_store(\"cache\") at harness/tests/proof.rs:"], |world| async move {
        put(&world).await;
        timeout(SECOND, world.equals_store("cache", "", || [("a", "wrong")])).await.unwrap_err();
    });
}

#[test]
fn a_store_that_was_never_written_to_proves_nothing_of_a_cache() {
    proves_nothing(test(), &["nothing was ever written"], |world| async move {
        world.equals_store("cache", "", Vec::<(String, String)>::new).await;
    });
    test().run(|world| async move {
        put(&world).await;
        world.equals_store("cache", "b", Vec::<(String, String)>::new).await;
    });
}

#[test]
fn a_test_can_ask_for_a_check_that_its_service_never_makes() {
    proves_nothing(test().must_run("put"), &["must_run(\"put\"): no check with this name ran"], |_| ready(()));
    proves_nothing(test().must_run("job"), &["must_run(\"job\")"], |world| async move {
        assert!(world.exclusive("job").entered() <= 1);
    });
    test().must_run("put").run(|world| async move { world.in_time("put", 10 * SECOND, put(&world)).await });
}

#[test]
fn a_check_must_run_with_one_seed_only() {
    let runs = Arc::new(AtomicU32::new(0));
    Test::default().seeds(1..=3).run(move |world| {
        let job = world.exclusive("job");
        if runs.fetch_add(1, Relaxed) == 1 {
            drop(job.enter("a"));
        }
        ready(())
    });
}

#[test]
fn the_end_of_the_run_may_cut_the_last_of_many_calls_short() {
    test().run(|world| async move {
        tokio::spawn(async move {
            for number in 0..10 {
                world.in_time(format!("call {number}"), 3 * SECOND, sleep(2 * SECOND)).await;
            }
        });
        sleep(5 * SECOND).await;
    });
}

#[test]
fn a_test_may_expect_that_nothing_happens() {
    test().need_not_run("spare").run(|world| async move {
        let _spare = world.exclusive("spare");
        assert_eq!(world.exclusive("job").entered(), 0);
        assert_eq!(world.fenced("file").newest(), None);
        assert_eq!(world.applied("order").count(), 0);
    });
}

#[test]
fn a_test_with_one_seed_needs_its_checks_and_faults_too() {
    let one = || Test::default().seeds(4..=4);
    proves_nothing(one(), &["never ran with seed 4"], |world| async move { drop(world.fenced("file")) });
    let late = "faults = [{ kind = 'kill', at_ms = [9_000], duration_ms = 500 }]";
    proves_nothing(one().scenario(late), &["no fault of the scenario was injected"], |_| sleep(SECOND));
}

#[test]
fn a_run_that_the_environment_picks_only_warns() {
    const NAME: &str = "proof::a_run_that_the_environment_picks_only_warns";
    if env::var_os("DETCD_SEED").is_some() {
        return test().run(|world| async move { drop(world.fenced("file")) });
    }
    let mut picked = Command::new(env::current_exe().unwrap());
    let output = picked.args([NAME, "--exact"]).env("DETCD_SEED", "2").output().unwrap();
    let warning = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && warning.contains("proves little: these checks never ran"), "{warning}");
}

/// Starts a program that does one real second of blocking work and then fails the run. The test's five simulated
/// seconds pass in an instant, so they are over before that work is done.
async fn fail_after_blocking_work(world: World) {
    let own = world.clone();
    world.start("a", move |_| {
        let world = own.clone();
        async move {
            spawn_blocking(|| thread::sleep(SECOND)).await.unwrap();
            world.fail("the work is done");
        }
    });
    sleep(5 * SECOND).await;
}

#[test]
fn blocking_work_fails_the_run_and_its_call_is_named() {
    let failure = test().failure(fail_after_blocking_work).expect("the run fails");
    for expected in ["the program calls `spawn_blocking`", "`Test::allow_threads`", "tests/proof.rs:"] {
        assert!(failure.why.contains(expected), "expected {expected}, got:\n{failure}");
    }
    assert!(failure.repeats, "{failure}");
}

#[test]
#[cfg(all(target_os = "linux", target_env = "gnu", not(target_feature = "crt-static")))]
fn a_thread_fails_the_run_even_if_the_program_ignores_the_error() {
    let failure = test().failure(|_| async {
        let _ = thread::Builder::new().spawn(|| thread::sleep(SECOND));
        sleep(5 * SECOND).await;
    });
    let failure = failure.expect("the run fails");
    for expected in ["the program starts a thread", "tests/proof.rs:"] {
        assert!(failure.why.contains(expected), "expected {expected}, got:\n{failure}");
    }
}

#[test]
fn a_test_can_allow_threads() {
    let done = Arc::new(AtomicU32::new(0));
    let own = done.clone();
    Test::default().seeds(1..=1).allow_threads().run(move |_| {
        let done = own.clone();
        async move {
            thread::scope(|scope| drop(scope.spawn(|| done.fetch_add(1, Relaxed))));
            let (sender, receiver) = std::sync::mpsc::channel();
            spawn_blocking(move || sender.send(done.fetch_add(1, Relaxed)));
            receiver.recv().unwrap();
        }
    });
    assert_eq!(done.load(Relaxed), 2);
}
