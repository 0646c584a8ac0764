//! Calls every method of the Rust library etcd-client, and prints what each returns.
use etcd_client::{
    AlarmAction, AlarmType, Client, Compare, CompareOp, DeleteOptions, Error, GetOptions, LeaderKey, LockOptions,
    MemberAddOptions, Permission, ProclaimOptions, PutOptions, ResignOptions, SortOrder, SortTarget, Txn, TxnOp,
    WatchOptions,
};
use std::{env, fmt::Debug, time::Duration};
use tokio::time::sleep;

/// The ids that the server has chosen, each with the placeholder that is printed instead.
#[derive(Default)]
struct Output(Vec<(String, &'static str)>);

impl Output {
    fn hide(&mut self, id: i64, name: &'static str) {
        let hexadecimal = format!("{id:x}");
        // The id may also occur inside a key, and `Debug` prints keys as lists of bytes.
        let bytes = format!("{:?}", hexadecimal.as_bytes()).trim_matches(['[', ']']).to_owned();
        self.0.extend([id.to_string(), (id as u64).to_string(), bytes, hexadecimal].map(|id| (id, name)));
    }

    fn show<T: Debug>(&self, method: &str, result: Result<T, Error>) -> Option<T> {
        let (text, result) = match result {
            Ok(result) => (format!("{result:?}"), Some(result)),
            Err(Error::GRpcStatus(status)) => (format!("{:?}: {}", status.code(), status.message()), None),
            Err(error) => (error.to_string(), None),
        };
        let text = self.0.iter().fold(text, |text, (id, name)| text.replace(id, name));
        println!("{method}: {text}");
        result
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let endpoint = env::args().nth(1).expect("an endpoint");
    let mut client = Client::connect([&endpoint], None).await?;
    let mut output = Output::default();
    keys(&mut client, &output).await;
    watches(&mut client, &output).await?;
    leases(&mut client, &mut output).await;
    locks(&mut client, &mut output).await;
    elections(&mut client, &mut output).await;
    cluster(&mut client, &mut output).await;
    maintenance(&mut client, &output).await;
    auth(&mut client, &output).await;
    output.show("Client.add_endpoint", client.add_endpoint(&endpoint).await);
    output.show("Client.remove_endpoint", client.remove_endpoint(&endpoint).await);
    Ok(())
}

async fn keys(client: &mut Client, output: &Output) {
    output.show("put", client.put("a", "1", None).await);
    output.show("put with_prev_key", client.put("a", "2", Some(PutOptions::new().with_prev_key())).await);
    output.show("put without a key", client.put("", "", None).await);
    output.show("get", client.get("a", None).await);
    let options = GetOptions::new().with_all_keys().with_sort(SortTarget::Value, SortOrder::Descend).with_limit(3);
    output.show("get with_all_keys", client.get("", Some(options)).await);
    let txn = Txn::new()
        .when([Compare::value("a", CompareOp::Equal, "2"), Compare::version("b", CompareOp::Less, 1)])
        .and_then([TxnOp::put("b", "1", None), TxnOp::get("a", None), TxnOp::delete("a", None)])
        .or_else([TxnOp::get("b", None)]);
    output.show("txn", client.txn(txn.clone()).await);
    output.show("txn, else", client.txn(txn).await);
    output.show("delete", client.delete("b", Some(DeleteOptions::new().with_prefix().with_prev_key())).await);
    output.show("compact", client.compact(3, None).await);
    output.show("compact again", client.compact(3, None).await);
}

async fn watches(client: &mut Client, output: &Output) -> Result<(), Error> {
    let options = WatchOptions::new().with_prefix().with_prev_key();
    let mut stream = client.watch("w", Some(options)).await?;
    output.show("watch", stream.message().await);
    client.put("w1", "1", None).await?;
    output.show("watch, a put", stream.message().await);
    client.delete("w1", None).await?;
    output.show("watch, a deletion", stream.message().await);
    stream.request_progress().await?;
    output.show("watch, the progress", stream.message().await);
    let id = 0;
    stream.cancel(id).await?;
    output.show("watch, the cancellation", stream.message().await);
    Ok(())
}

async fn leases(client: &mut Client, output: &mut Output) {
    let lease = client.lease_grant(100, None).await;
    let id = lease.as_ref().map(|lease| lease.id()).unwrap_or_default();
    output.hide(id, "LEASE");
    output.show("lease_grant", lease);
    output.show("put with_lease", client.put("leased", "1", Some(PutOptions::new().with_lease(id))).await);
    if let Ok((mut keeper, mut answers)) = client.lease_keep_alive(id).await {
        output.show("lease_keep_alive", keeper.keep_alive().await);
        output.show("lease_keep_alive, the answer", answers.message().await);
    }
    sleep(Duration::from_millis(1_100)).await;
    output.show("lease_time_to_live", client.lease_time_to_live(id, None).await);
    output.show("leases", client.leases().await);
    output.show("lease_revoke", client.lease_revoke(id).await);
    output.show("lease_revoke again", client.lease_revoke(id).await);
}

async fn locks(client: &mut Client, output: &mut Output) {
    let lease = client.lease_grant(100, None).await.map(|lease| lease.id()).unwrap_or_default();
    output.hide(lease, "LOCK");
    let lock = output.show("lock", client.lock("lock", Some(LockOptions::new().with_lease(lease))).await);
    output.show("lock again", client.lock("lock", Some(LockOptions::new().with_lease(lease))).await);
    output.show("lock without its lease", client.lock("lock", Some(LockOptions::new().with_lease(7))).await);
    output.show("unlock", client.unlock(lock.map(|lock| lock.key().to_vec()).unwrap_or_default()).await);
}

async fn elections(client: &mut Client, output: &mut Output) {
    let lease = client.lease_grant(100, None).await.map(|lease| lease.id()).unwrap_or_default();
    output.hide(lease, "ELECTION");
    output.show("leader of none", client.leader("election").await);
    let campaign = output.show("campaign", client.campaign("election", "first", lease).await);
    let leader: Option<LeaderKey> = campaign.and_then(|campaign| campaign.leader().cloned());
    output.show("leader", client.leader("election").await);
    if let Ok(mut stream) = client.observe("election").await {
        output.show("observe", stream.message().await);
    }
    let Some(leader) = leader else { return };
    let options = ProclaimOptions::new().with_leader(leader.clone());
    output.show("proclaim", client.proclaim("second", Some(options)).await);
    output.show("resign", client.resign(Some(ResignOptions::new().with_leader(leader))).await);
    output.show("resign without a leader", client.resign(None).await);
}

async fn cluster(client: &mut Client, output: &mut Output) {
    let members = output.show("member_list", client.member_list().await).expect("members");
    let own = &members.members()[0];
    output.show("member_update", client.member_update(own.id(), own.peer_urls()).await);
    let added = client.member_add(["http://127.0.0.1:9"], Some(MemberAddOptions::new().with_is_learner())).await;
    let id = added.as_ref().ok().and_then(|added| Some(added.member()?.id())).unwrap_or_default();
    output.hide(id as i64, "ADDED");
    output.show("member_add", added.map(|added| added.member().map(|member| member.is_learner())));
    output.show("member_promote", client.member_promote(id).await);
    output.show("member_remove", client.member_remove(id).await);
    output.show("member_remove again", client.member_remove(id).await);
    output.show("move_leader to an unknown member", client.move_leader(7).await);
}

async fn maintenance(client: &mut Client, output: &Output) {
    let status = client.status().await;
    output.show("status", status.map(|status| (status.version().to_owned(), status.leader(), status.is_learner())));
    output.show("alarm", client.alarm(AlarmAction::Get, AlarmType::None, None).await);
    output.show("defragment", client.defragment().await);
    output.show("hash", client.hash().await.map(|hash| hash.hash() > 0));
    let hash = client.hash_kv(0).await;
    output.show("hash_kv", hash.map(|hash| (hash.compact_version(), hash.hash_revision())));
    let mut bytes = 0;
    if let Ok(mut snapshot) = client.snapshot().await {
        while let Ok(Some(part)) = snapshot.message().await {
            bytes += part.blob().len();
        }
    }
    output.show("snapshot", Ok(bytes > 10_000));
}

async fn auth(client: &mut Client, output: &Output) {
    output.show("Auth.role_add", client.role_add("r").await);
    output.show("Auth.role_grant_permission", client.role_grant_permission("r", Permission::read("a")).await);
    output.show("Auth.role_get", client.role_get("r").await);
    output.show("Auth.role_list", client.role_list().await);
    output.show("Auth.user_add", client.user_add("u", "p", None).await);
    output.show("Auth.user_grant_role", client.user_grant_role("u", "r").await);
    output.show("Auth.user_get", client.user_get("u").await);
    output.show("Auth.user_list", client.user_list().await);
    output.show("Auth.user_change_password", client.user_change_password("u", "q").await);
    output.show("Auth.auth_enable", client.auth_enable().await);
    output.show("Auth.auth_disable", client.auth_disable().await);
    output.show("Auth.user_revoke_role", client.user_revoke_role("u", "r").await);
    output.show("Auth.user_delete", client.user_delete("u").await);
    output.show("Auth.role_revoke_permission", client.role_revoke_permission("r", "a", None).await);
    output.show("Auth.role_delete", client.role_delete("r").await);
}
