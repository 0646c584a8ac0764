//! The channels for services behave like the channel of `etcd-client` in production.
use std::{collections::BTreeSet, future::ready, time::Duration};

use detcd_node::proto::etcdserverpb::{
    MemberListRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse,
    cluster_client::ClusterClient, kv_client::KvClient, watch_client::WatchClient, watch_request::RequestUnion,
};
use detcd_test::{BalancedChannel, ClientSettings, Machine, Test, World};
use futures::{StreamExt, stream};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status, Streaming};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

fn test() -> Test {
    Test::default().seeds(1..=3)
}

/// Puts a key, and retries until a member answers.
async fn put(world: &World) {
    let mut client = KvClient::new(world.network().channel());
    while client.put(PutRequest { key: "a".into(), ..Default::default() }).await.is_err() {
        sleep(100 * MS).await;
    }
}

/// Reads a key, and returns the id of the member that has answered.
async fn get(channel: &BalancedChannel) -> Result<u64, Status> {
    let request = RangeRequest { key: "a".into(), serializable: true, ..Default::default() };
    Ok(KvClient::new(channel.clone()).range(request).await?.into_inner().header.unwrap().member_id)
}

/// Returns a channel with these settings, after waiting until the cluster serves and the channel has connected.
async fn connect(world: &World, settings: ClientSettings) -> BalancedChannel {
    put(world).await;
    let channel = world.network().channel_with(settings);
    sleep(SECOND).await;
    get(&channel).await.unwrap();
    sleep(SECOND).await;
    channel
}

/// Opens a watch for the changes after the first put. Returns its stream and the id of the member that serves it.
async fn watch(channel: &BalancedChannel) -> (Streaming<WatchResponse>, u64) {
    let create = WatchCreateRequest { key: "a".into(), start_revision: 3, ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut changes = loop {
        let requests = stream::once(ready(create.clone())).chain(stream::pending());
        match WatchClient::new(channel.clone()).watch(requests).await {
            Ok(answer) => break answer.into_inner(),
            Err(_) => sleep(100 * MS).await,
        }
    };
    let member = changes.message().await.unwrap().unwrap().header.unwrap().member_id;
    (changes, member)
}

async fn machine(world: &World, id: u64) -> Machine {
    let list = ClusterClient::new(world.network().channel()).member_list(MemberListRequest::default()).await.unwrap();
    let name = &list.get_ref().members.iter().find(|member| member.id == id).unwrap().name;
    world.member(name[1..].parse().unwrap())
}

/// Injects `fault` into the member that serves a watch, and makes a change. Returns whether a service that reopens its
/// watch after an error sees the change within `time`.
async fn sees_change(world: &World, channel: BalancedChannel, fault: fn(&Machine), time: Duration) -> bool {
    let (mut changes, member) = watch(&channel).await;
    fault(&machine(world, member).await);
    put(world).await;
    let follow = async {
        while !changes.message().await.is_ok_and(|answer| answer.is_some_and(|answer| !answer.events.is_empty())) {
            (changes, _) = watch(&channel).await;
        }
    };
    timeout(time, follow).await.is_ok()
}

#[test]
fn with_the_defaults_a_watch_hangs_when_its_member_loses_power() {
    test().run(|world| async move {
        put(&world).await;
        assert!(!sees_change(&world, world.network().default_channel(), Machine::power_off, 120 * SECOND).await);
    });
}

#[test]
fn with_pings_the_watch_goes_on() {
    test().run(|world| async move {
        let channel = connect(&world, ClientSettings::new().with_keep_alive(10 * SECOND, 5 * SECOND)).await;
        let begin = world.now();
        assert!(sees_change(&world, channel, Machine::power_off, 16 * SECOND).await);
        assert!(world.now() - begin >= 14 * SECOND, "the pings are those of the settings");
    });
}

#[test]
fn a_watch_needs_no_pings_to_notice_that_its_member_is_killed() {
    let restart = |member: &Machine| [Machine::kill, Machine::restart].iter().for_each(|change| change(member));
    for fault in [Machine::kill, restart] {
        test().run(move |world| async move {
            let channel = connect(&world, ClientSettings::new()).await;
            assert!(sees_change(&world, channel, fault, 3 * SECOND).await);
        });
    }
}

#[test]
fn a_timeout_of_200_ms_takes_200_ms() {
    test().run(|world| async move {
        let channel = connect(&world, ClientSettings::new().with_timeout(200 * MS)).await;
        (1..=3).for_each(|number| world.member(number).power_off());
        let begin = world.now();
        let status = get(&channel).await.unwrap_err();
        let took = world.now() - begin;
        assert!((199 * MS..210 * MS).contains(&took) && status.code() == Code::Cancelled, "{status} after {took:?}");
    });
}

#[test]
fn an_attempt_to_connect_takes_as_long_as_it_is_set_to() {
    test().run(|world| async move {
        world.member(2).power_off();
        let settings = ClientSettings::new().with_members([2]);
        assert!(timeout(60 * SECOND, get(&world.network().channel_with(settings.clone()))).await.is_err());
        let begin = world.now();
        get(&world.network().channel_with(settings.with_connect_timeout(300 * MS))).await.unwrap_err();
        assert!((299 * MS..310 * MS).contains(&(world.now() - begin)));
    });
}

#[test]
fn calls_go_to_all_members_and_a_silent_one_keeps_its_share() {
    test().run(|world| async move {
        let channel = connect(&world, ClientSettings::new()).await;
        let mut members = BTreeSet::new();
        for _ in 0..40 {
            members.insert(get(&channel).await.unwrap());
        }
        assert_eq!(members.len(), 3);
        world.member(1).power_off();
        let mut unanswered = 0;
        for _ in 0..60 {
            unanswered += u32::from(timeout(100 * MS, get(&channel)).await.is_err());
        }
        assert!((8..=32).contains(&unanswered), "{unanswered}");
    });
}

#[test]
fn a_member_gets_no_calls_while_the_client_connects_to_it() {
    test().run(|world| async move {
        world.member(3).power_off();
        let channel = connect(&world, ClientSettings::new()).await;
        for _ in 0..30 {
            timeout(100 * MS, get(&channel)).await.unwrap().unwrap();
        }
    });
}

#[test]
fn a_refused_connection_fails_a_call_and_is_tried_again() {
    test().run(|world| async move {
        let channel = connect(&world, ClientSettings::new().with_members([2])).await;
        world.member(2).kill();
        sleep(SECOND).await;
        assert_eq!(get(&channel).await.unwrap_err().code(), Code::Unavailable);
        world.member(2).restart();
        sleep(5 * SECOND).await;
        get(&channel).await.unwrap();
    });
}

#[test]
fn the_seed_decides_which_member_gets_a_call() {
    let failure = test().failure(|world| async move {
        let channel = connect(&world, ClientSettings::new()).await;
        for _ in 0..20 {
            get(&channel).await.unwrap();
        }
        world.fail("the calls are in the trace");
    });
    let failure = failure.unwrap();
    assert!(failure.repeats && failure.why.contains("the calls are in the trace"), "{failure}");
}

#[test]
fn settings_without_a_member_are_a_mistake() {
    for (members, expected) in [(vec![], "expected at least one member"), (vec![1, 4], "there is no member 4")] {
        let settings = ClientSettings::new().with_members(members);
        let failure = test().failure(move |world| {
            world.network().channel_with(settings.clone());
            ready(())
        });
        assert!(failure.unwrap().why.contains(expected));
    }
}
