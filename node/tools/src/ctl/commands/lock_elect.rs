//! The commands `lock` and `elect`, which use the same keys as etcd's Go library (`client/v3/concurrency`). Each
//! contender has a key with a lease, and the oldest key wins.
use std::{collections::BTreeMap, pin::pin};

use bytes::Bytes;
use detcd_node::proto::{
    etcdserverpb::{
        DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse, ResponseHeader,
        range_request::{SortOrder, SortTarget},
    },
    mvccpb::{KeyValue, event::EventType},
};
use tokio::time::Instant;

use super::{kv, kv::Printed, lease};
use crate::{
    command::{Args, Command, command, number, switch},
    ctl::{
        calls::Response,
        child,
        client::{Client, connect},
        options::FOREVER,
        runtime::{block_on, interruption},
        watcher::Watcher,
    },
    error::{Error, Result, warn},
    output::Printer,
};

/// The lease's TTL for an election, and for a lock if `--ttl` is not positive.
const DEFAULT_TTL_SECONDS: i64 = 60;

pub const LOCK: Command = command(
    "lock",
    "NAME [-- COMMAND...]",
    "wait for a lock, and hold it\n\n\
     Without COMMAND, the lock's key is printed, and the lock is held until this command is stopped.\n\
     COMMAND runs with ETCD_LOCK_KEY and ETCD_LOCK_REV, and its exit code is passed on.",
    |args| block_on(lock(args)),
)
.with(&[number("ttl", "10", "TTL of the lock's lease: seconds until the lock is released if this process dies")]);

pub const ELECT: Command = command(
    "elect",
    "NAME [PROPOSAL [-- COMMAND...]]",
    "take part in an election, or print its leaders\n\n\
     Without COMMAND, the winner prints its key, and leads until it is stopped.\n\
     COMMAND runs with ETCD_ELECT_KEY and ETCD_ELECT_REV, and its exit code is passed on.",
    |args| block_on(elect(args)),
)
.with(&[switch("listen", "do not take part, but print each leader").letter(b'l')]);

struct Contender<'a> {
    name: &'a Bytes,
    value: Bytes,
    ttl: i64,
    /// The command to run after winning. It may be empty.
    command: &'a [Bytes],
    /// The names of the two environment variables that pass the winner's key and revision to `command`.
    variables: [&'static str; 2],
    /// The error message to report if the lease expires or is revoked.
    expired: &'static str,
}

async fn lock(args: &Args) -> Result<()> {
    let wrong = || Error::bad_arguments("lock takes a lock name argument and an optional command to execute");
    let (name, command) = args.words.split_first().ok_or_else(wrong)?;
    let ttl = Some(args.number("ttl")).filter(|ttl| *ttl > 0).unwrap_or(DEFAULT_TTL_SECONDS);
    let variables = ["ETCD_LOCK_KEY", "ETCD_LOCK_REV"];
    Contender { name, value: Bytes::new(), ttl, command, variables, expired: "session expired" }.run(args).await
}

async fn elect(args: &Args) -> Result<()> {
    let wrong = |text| Err(Error::bad_arguments(text));
    match (&args.words[..], args.switch("listen")) {
        ([name], true) => {
            let (client, printer) = connect(args).await?;
            tokio::select! {
                _ = interruption() => Ok(()),
                failed = observe(&client, printer, name) => failed,
            }
        }
        ([_], false) => wrong("no proposal argument but -l not set"),
        ([_, _], true) => wrong("proposal given but -l is set"),
        ([name, value, command @ ..], false) if command.is_empty() || args.dashes == Some(2) => {
            let variables = ["ETCD_ELECT_KEY", "ETCD_ELECT_REV"];
            let expired = "elect: session expired";
            Contender { name, value: value.clone(), ttl: DEFAULT_TTL_SECONDS, command, variables, expired }
                .run(args)
                .await
        }
        _ => wrong("elect takes one election name argument and an optional proposal argument"),
    }
}

/// Returns the key range in which all contenders for this lock or election have their keys: the prefix `NAME/`.
fn key_range(name: &[u8]) -> (Bytes, Bytes) {
    kv::with_prefix(&[name, b"/"].concat().into())
}

impl Contender<'_> {
    async fn run(&self, args: &Args) -> Result<()> {
        let (client, printer) = connect(args).await?;
        let since = Instant::now();
        let lease = client.call(&LeaseGrantRequest { ttl: self.ttl, id: 0 }).await?;
        let key: Bytes = [self.name, format!("/{:x}", lease.id).as_bytes()].concat().into();
        let mut interrupted = pin!(interruption());
        let mut renewals = pin!(lease::renew(&client, lease.id, since, lease.ttl, |_| Ok(())));
        let expired =
            || Error::failed(self.expired).advise("the lease was revoked, or no member has renewed it in time");
        let held = async {
            let put =
                PutRequest { key: key.clone(), value: self.value.clone(), lease: lease.id, ..PutRequest::default() };
            // Do not let a signal interrupt this put. An abandoned put could take effect after the key has been
            // deleted.
            let created = client.call(&put).await?.header().revision;
            let won = tokio::select! {
                won = self.wait_for_turn(&client, &key, created) => won?.ok_or_else(expired)?,
                error = &mut interrupted => return Err(error),
                _ = &mut renewals => return Err(expired()),
            };
            if self.command.is_empty() {
                won.print(printer)?;
                return tokio::select! {
                    _ = &mut interrupted => Ok(()),
                    _ = &mut renewals => Err(expired()),
                };
            }
            let variables =
                [(self.variables[0], key.clone()), (self.variables[1], won.header().revision.to_string().into())];
            let mut command = pin!(child::run(self.command, &variables));
            tokio::select! {
                ended = &mut command => return ended,
                _ = &mut renewals => warn(format_args!("{}: {}, but the command still runs", args.program, self.expired)),
            }
            command.await
        };
        let held = held.await;
        let released = client.call(&DeleteRangeRequest { key, ..DeleteRangeRequest::default() }).await;
        held.and(released.map(drop))
    }

    /// Waits until the keys of all contenders from before the revision `created` are deleted. Then reads this
    /// contender's own `key`, and returns `None` if it has been deleted too.
    async fn wait_for_turn(&self, client: &Client, key: &Bytes, created: i64) -> Result<Option<RangeResponse>> {
        let (start, range_end) = key_range(self.name);
        let just_before = RangeRequest {
            key: start,
            range_end,
            limit: 1,
            sort_target: SortTarget::Create.into(),
            sort_order: SortOrder::Descend.into(),
            max_create_revision: created - 1,
            ..RangeRequest::default()
        };
        let deadline = Instant::now() + FOREVER;
        loop {
            let found = client.call_until(&just_before, deadline).await?;
            let Some(older) = found.kvs.first() else { break };
            let mut watcher = Watcher::of(client, (older.key.clone(), Bytes::new()), found.header().revision + 1);
            // Wait until the older key changes or a compaction cancels the watch. The next iteration then reads which
            // keys are left.
            while matches!(watcher.next().await?, response if response.events.is_empty() && !response.canceled) {}
        }
        let own = client.call_until(&RangeRequest { key: key.clone(), ..RangeRequest::default() }, deadline).await?;
        Ok(Some(own).filter(|own| !own.kvs.is_empty()))
    }
}

/// Watches an election, and prints the leader's key and value whenever the leader or its value changes.
async fn observe(client: &Client, printer: Printer, name: &Bytes) -> Result<()> {
    let (key, range_end) = key_range(name);
    let found = client.call(&RangeRequest { key, range_end, ..RangeRequest::default() }).await?;
    let mut watcher = Watcher::of(client, key_range(name), found.header().revision + 1);
    let mut printed = None;
    let mut show = |header: ResponseHeader, contenders: &BTreeMap<Bytes, KeyValue>| {
        let leader = contenders.values().min_by_key(|kv| kv.create_revision).cloned();
        if leader.is_none() || leader == printed {
            return Ok(());
        }
        printed.clone_from(&leader);
        RangeResponse { header: Some(header), kvs: Vec::from_iter(leader), ..RangeResponse::default() }.print(printer)
    };
    let mut contenders = found.kvs.iter().map(|kv| (kv.key.clone(), kv.clone())).collect();
    show(found.header(), &contenders)?;
    loop {
        let response =
            watcher.next_or_fail().await.map_err(|error| Error::failed("elect: observer lost").advise(error.text))?;
        let changes: Vec<_> =
            response.events.iter().filter_map(|event| Some((event.r#type(), event.kv.as_ref()?))).collect();
        for revision in changes.chunk_by(|(_, one), (_, other)| one.mod_revision == other.mod_revision) {
            for (kind, kv) in revision {
                match kind {
                    EventType::Put => contenders.insert(kv.key.clone(), (*kv).clone()),
                    EventType::Delete => contenders.remove(&kv.key),
                };
            }
            show(
                ResponseHeader { revision: revision[0].1.mod_revision, ..response.header.unwrap_or_default() },
                &contenders,
            )?;
        }
    }
}
