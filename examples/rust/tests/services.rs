//! Each service twice: a seed shows the bug of the old form, and the fixed form holds.
use std::{env, future::pending, time::Duration};

use detcd_test::{ClientSettings, Exclusive, Failure, Fenced, Machine, Network, Test, World};
use etcd_client::{Channel, Client, GetOptions};
use services::{
    CONNECT,
    Form::{self, Fixed, Old},
    PING, leader, ledger, lock, registry, routes, settings,
};
use tokio::time::sleep;

/// Connects to the simulated cluster. It replaces the `Client::connect(members, None)` of a real program.
async fn connect(network: Network) -> Client {
    let channel = Channel::Custom(network.default_channel().into());
    Client::from_channel(channel, None).await.expect("it needs no password")
}

/// Connects to the simulated cluster. It replaces a `Client::connect` with the options for pings and a connect timeout.
async fn connect_with_pings(network: Network) -> Client {
    let settings = ClientSettings::new().with_keep_alive(PING, PING).with_connect_timeout(CONNECT);
    let channel = network.channel_with(settings);
    Client::from_channel(Channel::Custom(channel.into()), None).await.expect("it needs no password")
}

/// Uses fewer seeds than usual, so that all examples together take only seconds.
fn test() -> Test {
    Test::default().seeds(1..=5)
}

/// Asserts that `seed` fails with a message that contains `why`. If the environment selects other seeds than [`test`]
/// does, a different seed may fail first.
#[track_caller]
fn fails(failure: Option<Failure>, seed: u64, why: &str) {
    // The command that repeats a failure of the fixed form names one seed, with which the old form may hold.
    if failure.is_none() && env::var_os("DETCD_SEED").is_some() {
        return;
    }
    let failure = failure.expect("the old form fails");
    let is_expected = failure.seed == seed || env::var_os("DETCD_SEEDS").or(env::var_os("DETCD_SEED")).is_some();
    assert!(is_expected && failure.why.contains(why), "expected seed {seed} and {why:?}, got: {failure}");
}

#[track_caller]
fn holds(failure: Option<Failure>) {
    if let Some(failure) = failure {
        panic!("{failure}");
    }
}

fn start_worker(world: &World, name: &'static str, report: &Fenced, form: Form) -> Machine {
    let report = report.clone();
    world.start(name, move |network| {
        let report = report.clone();
        let write = move |token| match form {
            Old => {
                report.write(name, token);
                true
            }
            Fixed => report.write_if_newest(name, token),
        };
        async move { lock::run(connect(network).await, write).await }
    })
}

#[test]
#[should_panic = "writes with token"]
fn only_the_holder_of_the_lock_writes() {
    detcd_test::run(|world| async move {
        let report = world.fenced("report");
        let [a, _b] = ["a", "b"].map(|name| start_worker(&world, name, &report, Old));
        sleep(Duration::from_secs(5)).await;
        a.pause();
        sleep(Duration::from_secs(10)).await; // simulated: this takes milliseconds
        a.resume();
        sleep(Duration::from_secs(1)).await;
    });
}

#[test]
fn a_report_that_compares_tokens_refuses_late_writes() {
    holds(test().failure(|world| async move {
        let report = world.fenced("report");
        let workers = ["a", "b"].map(|name| start_worker(&world, name, &report, Fixed));
        sleep(Duration::from_secs(5)).await;
        let first = report.newest().expect("one of them writes");
        for worker in workers {
            worker.pause();
            sleep(Duration::from_secs(10)).await;
            worker.resume();
            sleep(Duration::from_secs(5)).await;
        }
        assert!(report.newest() > Some(first), "the other worker takes over");
    }));
}

async fn instance(network: Network, name: &str, form: Form, scheduler: Exclusive) {
    let lead = async || {
        let _leads = scheduler.enter(name);
        pending().await
    };
    leader::run(connect(network).await, name, form, lead).await;
}

fn one_leads(form: Form) -> Option<Failure> {
    test().failure(move |world| async move {
        let scheduler = world.exclusive("scheduler");
        let instances = ["a", "b"].map(|name| {
            let scheduler = scheduler.clone();
            world.start(name, move |network| instance(network, name, form, scheduler.clone()))
        });
        for instance in instances {
            sleep(Duration::from_secs(5)).await;
            instance.cut_off();
            sleep(Duration::from_secs(10)).await;
            instance.reconnect();
        }
        assert!(scheduler.entered() >= 2, "the other one takes over");
    })
}

#[test]
fn a_leader_that_is_cut_off_stops_in_time() {
    fails(one_leads(Old), 1, "scheduler: ");
    holds(one_leads(Fixed));
}

async fn server(world: World, network: Network, form: Form) {
    let serve = async |lease| {
        let _is_registered = world.holds("server", "servers/a", lease);
        pending().await
    };
    registry::run(connect(network).await, "a", form, serve).await;
}

fn stays_registered(form: Form) -> Option<Failure> {
    // The server makes this check itself, and only once it is registered.
    test().must_run("server").failure(move |world| async move {
        let own = world.clone();
        world.start("server", move |network| server(own.clone(), network, form));
        for member in [1, 2, 3].map(|number| world.member(number)) {
            sleep(Duration::from_secs(5)).await;
            member.kill();
            sleep(Duration::from_secs(10)).await;
            member.restart();
        }
    })
}

#[test]
fn a_server_stays_registered_when_a_member_dies() {
    fails(stays_registered(Old), 1, "the store does not have it any more");
    holds(stays_registered(Fixed));
}

fn each_payment_is_entered_once(form: Form) -> Option<Failure> {
    const PAYMENTS: u32 = 300;
    test().failure(move |world| async move {
        let shop = world.start("shop", move |network| async move {
            let mut client = connect(network).await;
            for payment in 0..PAYMENTS {
                ledger::enter(&mut client, payment, form).await;
                sleep(Duration::from_millis(10)).await;
            }
        });
        for _ in 0..3 {
            sleep(Duration::from_millis(500)).await;
            // A member is writing a payment to its disk. The shop is cut off before it gets the response.
            world.event("persist_started").await;
            shop.cut_off();
            sleep(Duration::from_secs(3)).await;
            shop.reconnect();
        }
        sleep(Duration::from_secs(10)).await;
        let payments = world.applied("payment");
        let all = Some(GetOptions::new().with_prefix());
        let ledger = connect(world.network()).await.get("ledger/", all).await.unwrap();
        ledger.kvs().iter().for_each(|kv| payments.apply(kv.key_str().unwrap(), kv.value_str().unwrap()));
        assert_eq!(payments.count(), PAYMENTS as usize);
    })
}

#[test]
fn a_payment_without_an_answer_is_entered_once() {
    fails(each_payment_is_entered_once(Old), 1, "again");
    holds(each_payment_is_entered_once(Fixed));
}

/// Changes ten keys for a while, deletes half of them, and cuts the program off now and then.
async fn change(world: &World, prefix: &str, program: &Machine, compacts: bool) {
    let mut client = connect(world.network()).await;
    for round in 0..4 {
        program.cut_off();
        for number in 0..10 {
            client.put(format!("{prefix}{number}"), round.to_string(), None).await.unwrap();
        }
        for number in 0..5 {
            client.delete(format!("{prefix}{}", (number + round) % 10), None).await.unwrap();
        }
        if compacts {
            world.compact().await;
        }
        sleep(Duration::from_secs(5)).await;
        program.reconnect();
        sleep(Duration::from_secs(2)).await;
    }
}

fn settings_are_complete(form: Form) -> Option<Failure> {
    test().failure(move |world| async move {
        let copy = settings::Settings::default();
        let own = copy.clone();
        let program = world.start("program", move |network| {
            let own = own.clone();
            async move { settings::follow(connect_with_pings(network).await, own, form).await }
        });
        change(&world, "settings/", &program, false).await;
        world.equals_store("program", "settings/", || copy.lock().unwrap().clone()).await;
    })
}

#[test]
fn settings_have_the_changes_of_a_broken_connection() {
    fails(settings_are_complete(Old), 1, "differs from the store");
    holds(settings_are_complete(Fixed));
}

fn routes_are_complete(form: Form) -> Option<Failure> {
    test().failure(move |world| async move {
        let copy = routes::Routes::default();
        let own = copy.clone();
        let gateway = world.start("gateway", move |network| {
            let own = own.clone();
            async move { routes::follow(connect_with_pings(network).await, own, form).await }
        });
        change(&world, "routes/", &gateway, true).await;
        world.equals_store("gateway", "routes/", || copy.lock().unwrap().clone()).await;
    })
}

#[test]
fn routes_that_were_deleted_before_a_compaction_are_gone() {
    fails(routes_are_complete(Old), 1, "differs from the store");
    holds(routes_are_complete(Fixed));
}

/// Here the bug is in the options with which the program connects.
fn settings_outlive_their_member(form: Form) -> Option<Failure> {
    test().failure(move |world| async move {
        let copy = settings::Settings::default();
        let own = copy.clone();
        world.start("program", move |network| {
            let own = own.clone();
            async move {
                let client = match form {
                    Old => connect(network).await,
                    Fixed => connect_with_pings(network).await,
                };
                settings::follow(client, own, Fixed).await
            }
        });
        for number in [1, 2, 3] {
            sleep(Duration::from_secs(5)).await;
            world.member(number).power_off();
            // The test uses its own channel, which finds a running member.
            let mut client = Client::from_channel(Channel::Tonic(world.network().channel()), None).await.unwrap();
            while client.put("settings/off", number.to_string(), None).await.is_err() {
                sleep(Duration::from_millis(100)).await;
            }
            world.equals_store("program", "settings/", || copy.lock().unwrap().clone()).await;
            world.member(number).restart();
        }
    })
}

#[test]
fn a_watch_needs_pings_to_notice_that_its_member_has_lost_power() {
    fails(settings_outlive_their_member(Old), 1, "differs from the store");
    holds(settings_outlive_their_member(Fixed));
}
