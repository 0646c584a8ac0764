//! These tests run a client that tonic generates against a failing cluster. The tests in `examples/rust` use the crate
//! `etcd-client` instead.
use std::{
    env, fs,
    future::{pending, ready},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use detcd_node::proto::etcdserverpb::{
    LeaseGrantRequest, MemberListRequest, MemberRemoveRequest, PutRequest, RangeRequest, WatchCreateRequest,
    WatchRequest, cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
    watch_client::WatchClient, watch_request::RequestUnion,
};
use detcd_test::{Machine, Network, Test, World, run};
use futures::{StreamExt, stream};
use tokio::{
    runtime::Builder,
    time::{Instant, sleep, timeout},
};
use tonic::transport::Channel;

type Client = KvClient<Channel>;

/// Puts a key, and retries until a member answers.
async fn put(client: &mut Client, key: &str, value: &str) {
    let request = PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
    while !matches!(timeout(Duration::from_secs(3), client.put(request.clone())).await, Ok(Ok(_))) {
        sleep(Duration::from_millis(100)).await;
    }
}

async fn get(client: &mut Client, key: &str) -> Vec<u8> {
    let request = RangeRequest { key: key.to_owned().into(), ..Default::default() };
    loop {
        if let Ok(Ok(answer)) = timeout(Duration::from_secs(3), client.range(request.clone())).await {
            return answer.into_inner().kvs.first().map_or(Vec::new(), |kv| kv.value.to_vec());
        }
        sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn the_client_puts_gets_watches_and_has_a_lease() {
    Test::default().seeds(1..=2).run(|world| async move {
        let mut client = Client::new(world.network().channel());
        put(&mut client, "a", "1").await;
        let create = WatchCreateRequest { key: "a".into(), ..Default::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = stream::once(ready(create)).chain(stream::pending());
        let mut watch = WatchClient::new(world.network().channel()).watch(requests).await.unwrap().into_inner();
        assert!(watch.message().await.unwrap().unwrap().created);
        put(&mut client, "a", "2").await;
        let seen = watch.message().await.unwrap().unwrap();
        assert_eq!(&seen.events[0].kv.as_ref().unwrap().value[..], b"2");
        let mut leases = LeaseClient::new(world.network().channel());
        let lease =
            leases.lease_grant(LeaseGrantRequest { ttl: 5, ..Default::default() }).await.unwrap().into_inner().id;
        let leased = PutRequest { key: "leased".into(), value: "x".into(), lease, ..Default::default() };
        client.put(leased).await.unwrap();
        assert_eq!(get(&mut client, "leased").await, b"x");
        sleep(Duration::from_secs(8)).await;
        assert_eq!(get(&mut client, "leased").await, b"");
    });
}

#[test]
fn members_keep_what_they_confirmed() {
    Test::default().seeds(1..=3).run(|world| async move {
        let mut client = Client::new(world.network().channel());
        let members = [1, 2, 3].map(|number| world.member(number));
        for (number, member) in members.iter().enumerate() {
            put(&mut client, "a", &number.to_string()).await;
            member.power_off();
            put(&mut client, "b", &number.to_string()).await;
            member.restart();
        }
        members.iter().for_each(Machine::power_off);
        sleep(Duration::from_secs(1)).await;
        members.iter().for_each(Machine::restart);
        assert_eq!((get(&mut client, "a").await, get(&mut client, "b").await), (b"2".to_vec(), b"2".to_vec()));
    });
}

/// Writes an increasing counter to the key `seconds`, once a second.
async fn count(network: Network) {
    let mut client = Client::new(network.channel());
    for seconds in 0_u32.. {
        put(&mut client, "seconds", &seconds.to_string()).await;
        sleep(Duration::from_secs(1)).await;
    }
}

#[test]
fn programs_are_paused_killed_and_cut_off() {
    Test::default().seeds(1..=1).run(|world: World| async move {
        let mut client = Client::new(world.network().channel());
        let program = world.start("counter", count);
        type Change = fn(&Machine);
        let faults: [(Change, Change); 6] = [
            (Machine::pause, Machine::resume),
            (Machine::pause, |program| [Machine::kill, Machine::restart].iter().for_each(|change| change(program))),
            (Machine::pause, |program| {
                [Machine::power_off, Machine::restart].iter().for_each(|change| change(program))
            }),
            (Machine::cut_off, Machine::reconnect),
            (Machine::kill, Machine::restart),
            (Machine::power_off, Machine::restart),
        ];
        for (begin, end) in faults {
            sleep(Duration::from_secs(5)).await;
            begin(&program);
            sleep(Duration::from_secs(2)).await;
            let before = get(&mut client, "seconds").await;
            sleep(Duration::from_secs(5)).await;
            assert_eq!(get(&mut client, "seconds").await, before, "it does nothing");
            end(&program);
            sleep(Duration::from_secs(5)).await;
            assert_ne!(get(&mut client, "seconds").await, before, "it goes on");
        }
    });
}

#[test]
#[should_panic = "seed 3 fails"]
fn a_failure_names_its_seed() {
    Test::default().seeds(3..=9).run(|world| async move {
        tokio::spawn(async move { world.fail("a check in a task of its own") });
        sleep(Duration::from_secs(60)).await;
    });
}

#[test]
fn real_time_does_not_matter() {
    run(|_| async {
        let begun = (Instant::now(), std::time::Instant::now());
        sleep(Duration::from_secs(10)).await;
        assert!(begun.0.elapsed() >= Duration::from_secs(10) && begun.1.elapsed() >= Duration::from_millis(9_999));
    });
}

#[test]
fn the_same_seed_gives_the_same_run_in_another_process() {
    const NAME: &str = "cluster::the_same_seed_gives_the_same_run_in_another_process";
    const OTHER: &str = "DETCD_TEST_OTHER_PROCESS";
    let failure = Test::default().seeds(5..=5).failure(|world| async move {
        world.start("counter", count);
        sleep(Duration::from_secs(3)).await;
        world.leader().unwrap().power_off();
        sleep(Duration::from_secs(10)).await;
        world.fail("the report has the hash of the run");
        pending().await
    });
    let report = failure.unwrap().to_string();
    let hash = report.lines().find(|line| line.starts_with("hash ")).unwrap();
    println!("{hash}");
    if env::var_os(OTHER).is_none() {
        let mut other = Command::new(env::current_exe().unwrap());
        let output = other.args([NAME, "--exact", "--nocapture"]).env(OTHER, "1").output().unwrap();
        let output = String::from_utf8_lossy(&output.stdout);
        assert!(output.contains(hash), "expected {hash}, got:\n{output}");
    }
}

#[test]
fn a_failure_shows_the_calls_that_led_to_it() {
    let failure = Test::default().seeds(1..=1).failure(|world| async move {
        let program = world.start("writer", |network| async move {
            let mut client = Client::new(network.channel_to(2));
            put(&mut client, "a", "1").await;
            let future = RangeRequest { key: "a".into(), revision: 99, ..Default::default() };
            client.range(future).await.unwrap_err();
            put(&mut client, "done", "yes").await;
            put(&mut client, "a", "2").await;
        });
        let mut client = Client::new(world.network().channel());
        while get(&mut client, "done").await.is_empty() {
            sleep(Duration::from_millis(100)).await;
        }
        program.cut_off();
        sleep(Duration::from_secs(1)).await;
        world.fail("enough");
        pending().await
    });
    let report = failure.unwrap().to_string();
    for expected in [
        r#" writer call 1 to n2: put a "1""#,
        " writer call 1 is told: done at revision 2",
        " writer call 2 fails with OutOfRange: etcdserver: mvcc: required revision is a future revision",
        r#"is told: done="yes" (created 3, "#,
    ] {
        assert!(report.contains(expected), "expected {expected}, got:\n{report}");
    }
}

#[test]
fn faults_that_a_failure_does_not_need_are_left_out() {
    const NAME: &str = "cluster::faults_that_a_failure_does_not_need_are_left_out";
    let faults = "run_ms = 30_000
        faults = [
            { kind = 'pause', on = 'any', every_ms = 2_000, duration_ms = 500 },
            { name = 'crash', kind = 'kill', on = 'any', every_ms = 9_000, duration_ms = 500 },
        ]";
    let failure = Test::default().scenario(faults).seeds(1..=1).failure(|world| async move {
        put(&mut Client::new(world.network().channel()), "a", "1").await;
        world.event("recovered").await;
        world.fail("a member started again");
        pending().await
    });
    let report = failure.unwrap().to_string();
    println!("{report}");
    let repeat = report.lines().find_map(|line| line.strip_prefix("replay    DETCD_REPRO=")).expect(&report);
    let (file, command) = repeat.split_once(" cargo test ").unwrap();
    assert_eq!(command, format!("{NAME} -- --exact"));
    if env::var_os("DETCD_REPRO").is_none() {
        let planned = fs::read_to_string(file).unwrap();
        let planned: Vec<_> = planned.lines().filter(|line| line.contains("kind = ")).collect();
        assert!(planned.len() == 1 && planned[0].contains("crash"), "{planned:?}");
        let mut other = Command::new(env::current_exe().unwrap());
        let output = other.args([NAME, "--exact", "--nocapture"]).env("DETCD_REPRO", file).output().unwrap();
        let output = String::from_utf8_lossy(&output.stdout);
        let hash = report.lines().find(|line| line.starts_with("hash ")).unwrap();
        assert!(output.contains(hash), "expected {hash}, got:\n{output}");
    }
}

#[test]
fn a_test_makes_things_happen_to_the_cluster() {
    Test::default().seeds(1..=1).run(|world| async move {
        let mut client = Client::new(world.network().channel());
        put(&mut client, "a", "1").await;
        let leader = world.change_leader().await;
        assert_eq!(leader.name(), world.leader().unwrap().name());
        let revision = world.compact().await;
        let old = RangeRequest { key: "a".into(), revision: revision - 1, ..Default::default() };
        assert!(client.range(old).await.unwrap_err().message().contains("compacted"));
        // Inject a fault that waits for an event: the leader is killed right before an fsync.
        let begin = world.now();
        let fault = world.inject("kind = 'kill', on = 'leader', when = 'before fsync', duration_ms = 2_000");
        let (killed, ()) = futures::join!(world.event("persist_started"), async {
            let mut client = Client::new(world.network().channel());
            let fault = async {
                fault.await;
                assert!(world.now() - begin >= Duration::from_secs(2))
            };
            futures::join!(fault, put(&mut client, "a", "2"));
        });
        assert!(["n1", "n2", "n3"].contains(&killed.name()));
        assert_eq!(get(&mut client, "a").await, b"2");
    });
}

#[test]
fn injected_faults_and_those_of_the_test_do_not_end_each_other() {
    Test::default().seeds(1..=1).run(|world| async move {
        put(&mut Client::new(world.network().channel()), "a", "1").await;
        let member = world.member(2);
        futures::join!(world.inject("kind = 'kill', on = 'n2', duration_ms = 2_000"), async {
            sleep(Duration::from_secs(1)).await;
            member.power_off();
            assert!(timeout(Duration::from_secs(5), world.event("recovered")).await.is_err(), "it stays off");
        });
        let (starts, ()) = futures::join!(world.event("recovered"), async { member.restart() });
        assert_eq!(starts.name(), "n2");

        let calls = Arc::<AtomicU32>::default();
        let own = calls.clone();
        let program = world.start("reader", move |network| {
            let (mut client, calls) = (Client::new(network.channel_to(2)), own.clone());
            async move {
                loop {
                    get(&mut client, "a").await;
                    calls.fetch_add(1, Relaxed);
                    sleep(Duration::from_millis(100)).await;
                }
            }
        });
        sleep(Duration::from_secs(5)).await;
        program.cut_off();
        world.inject("kind = 'partition', on = 'n2', links = 'clients', duration_ms = 1_000").await;
        let before = calls.load(Relaxed);
        sleep(Duration::from_secs(10)).await;
        assert!(before > 0 && calls.load(Relaxed) == before, "it stays cut off");
        program.reconnect();
        sleep(Duration::from_secs(10)).await;
        assert!(calls.load(Relaxed) > before);
    });
}

#[test]
fn a_fault_ends_although_the_program_that_injected_it_is_killed() {
    Test::default().seeds(1..=1).run(|world| async move {
        put(&mut Client::new(world.network().channel()), "a", "1").await;
        let own = world.clone();
        let operator = world.start("operator", move |_| {
            let world = own.clone();
            async move { world.inject("kind = 'kill', on = 'n1', duration_ms = 2_000").await }
        });
        sleep(Duration::from_secs(1)).await;
        operator.kill();
        assert_eq!(timeout(Duration::from_secs(5), world.event("recovered")).await.unwrap().name(), "n1");
    });
}

#[test]
fn members_come_and_go() {
    Test::default().scenario("cluster.spares = 1").seeds(1..=1).run(|world| async move {
        put(&mut Client::new(world.network().channel()), "a", "1").await;
        let added = world.inject("kind = 'add_member', duration_ms = 20_000");
        let (new, ()) = futures::join!(world.event("recovered"), added);
        assert_eq!(new.name(), "n4");
        // The test can also remove a member through the API, as an operator does.
        let mut operator = ClusterClient::new(world.network().channel());
        let members = operator.member_list(MemberListRequest::default()).await.unwrap().into_inner().members;
        let id = members.iter().find(|member| member.name == "n3").unwrap().id;
        operator.member_remove(MemberRemoveRequest { id }).await.unwrap();
        sleep(Duration::from_secs(10)).await;
    });
}

#[test]
fn a_lease_is_ended_although_the_answer_is_lost() {
    Test::default().seeds(1..=1).run(|world| async move {
        let mut leases = LeaseClient::new(world.network().channel_to(1));
        let lease = leases.lease_grant(LeaseGrantRequest { ttl: 60, ..Default::default() }).await;
        let lease = lease.unwrap().into_inner().id;
        while world.leader().unwrap().name() == "n1" {
            world.change_leader().await;
        }
        // The test's first connection goes to n1, a follower. n1 forwards the revoke to the leader, and is killed
        // before it can answer.
        let fault = world.inject("kind = 'kill', on = 'n1', when = 'persist_started', duration_ms = 5_000");
        futures::join!(fault, world.end_lease(lease));
    });
}

/// Tokio drops a program's tasks in an order that depends on their ids. The ids come from a process-wide counter, so
/// earlier runs in the same process change that order.
#[test]
fn a_seed_gives_the_same_run_whatever_the_process_has_run_before() {
    let hash = |before: u64| {
        let runtime = Builder::new_current_thread().build().unwrap();
        while runtime.spawn(ready(())).id().to_string().parse::<u64>().unwrap() % 4 != before {}
        let failure = Test::default().seeds(5..=5).failure(|world| async move {
            let own = world.clone();
            world.start("program", move |network| {
                let (network, world) = (network.clone(), own.clone());
                async move {
                    for (number, name) in ["a", "b", "c", "d", "e"].into_iter().enumerate() {
                        let (mut client, job) = (Client::new(network.channel_to(1)), world.exclusive(name));
                        put(&mut client, name, "1").await;
                        tokio::spawn(async move { drop((job.enter(name), client, pending::<()>().await)) });
                        (0..number).for_each(|_| drop(tokio::spawn(ready(()))));
                    }
                }
            });
            sleep(Duration::from_secs(4)).await;
            world.fail("the report has the hash of the run");
            pending().await
        });
        let report = failure.unwrap().to_string();
        report.lines().find(|line| line.starts_with("hash ")).unwrap().to_owned()
    };
    let hashes = [0, 1, 2, 3].map(hash);
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

#[test]
fn a_panic_of_a_task_fails_the_test_unless_its_program_was_killed() {
    struct Guard;
    impl Drop for Guard {
        fn drop(&mut self) {
            tokio::spawn(ready(()));
            panic!("a process that is killed runs no destructor");
        }
    }
    let failure = Test::default().seeds(1..=1).failure(|world| async move {
        let program = world.start("program", |_| async {
            let _guards = (Guard, tokio::spawn(async { drop((Guard, pending::<()>().await)) }));
            pending().await
        });
        sleep(Duration::from_secs(1)).await;
        program.kill();
        sleep(Duration::from_secs(1)).await;
        drop(tokio::spawn(async { panic!("nobody looks at the result") }).await);
    });
    assert!(failure.unwrap().why.contains("nobody looks at the result"));
}

#[test]
fn all_programs_have_the_links_of_clients() {
    let scenario = "network.clients = { latency_us_min = 100_000, latency_us_mean = 100_000 }";
    let failure = Test::default().scenario(scenario).seeds(1..=1).failure(|world| async move {
        (1..200).for_each(|number| drop(world.start(number, |_| ready(()))));
        let own = world.clone();
        world.start("the last one", move |network| {
            let world = own.clone();
            async move {
                let mut client = Client::new(network.channel());
                get(&mut client, "a").await;
                let begin = world.now();
                get(&mut client, "a").await;
                assert!(world.now() - begin >= Duration::from_millis(200));
                world.start("one more", |_| ready(()));
            }
        });
        pending().await
    });
    let why = failure.unwrap().why;
    assert!(why.contains("one more is one program too many: a test has at most 200"), "{why}");
}

#[test]
#[should_panic = "no fault of the scenario was injected, whatever the seed"]
fn a_test_that_is_too_short_for_its_faults_fails() {
    let scenario = "faults = [{ kind = 'kill', at_ms = [9_000], duration_ms = 500 }]";
    Test::default().scenario(scenario).seeds(1..=2).run(|_| sleep(Duration::from_secs(1)));
}

/// The fault's name contains the word `when`, which must not be mistaken for the field `when`.
#[test]
fn the_name_of_a_fault_says_nothing_about_its_time() {
    Test::default().seeds(1..=1).run(|world| async move {
        put(&mut Client::new(world.network().channel()), "a", "1").await;
        let begin = world.now();
        world.inject("name = 'when it rains', kind = 'pause', on = 'follower', duration_ms = 500").await;
        assert!((500..1_000).contains(&(world.now() - begin).as_millis()), "it comes at once");
    });
}

#[test]
#[should_panic = "there is no event \"fsink\""]
fn a_mistake_in_an_event_is_named() {
    Test::default().seeds(1..=1).run(|world| async move { drop(world.event("fsink").await) });
}

#[test]
fn the_test_of_the_manual_is_one_of_the_examples() {
    let lines = include_str!("../../examples/rust/tests/report.rs").split_inclusive('\n');
    let example: String = lines.filter(|line| !line.starts_with("#[should_panic")).collect();
    let block = format!("```rust\n{example}```\n");
    assert!(include_str!("../../docs/guides/detcd-test.md").contains(&block), "expected:\n{block}");
}
