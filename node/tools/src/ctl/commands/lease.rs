//! The `lease` command, and the loop that keeps a lease alive. etcd's command is in
//! `etcdctl/ctlv3/command/lease_command.go`.
use std::time::Duration;

use detcd_node::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
};
use tokio::time::{Instant, sleep};

use crate::{
    command::{Args, Command, command, group, switch},
    ctl::{
        answers,
        answers::lease_in_hex,
        calls::Response,
        client::{Client, PAUSE, connect},
        options::FOREVER,
        runtime::block_on,
    },
    error::{Error, NO_CONNECTION, Result},
    go, json,
    output::{Answer, Format, Printer, Text, say},
};

/// If a member takes longer than this for a renewal, the client tries another member.
const RENEWAL_TIME: Duration = Duration::from_secs(2);

pub const LEASE: Command = group(
    "lease",
    "manage leases, which delete their keys when their TTL expires",
    &[
        command("grant", "SECONDS", "create a lease with a TTL in seconds", |args| block_on(grant(args))),
        command("revoke", "ID", "end a lease, and delete its keys", |args| block_on(revoke(args))),
        command("timetolive", "ID", "print the remaining TTL of a lease", |args| block_on(time_to_live(args)))
            .with(&[switch("keys", "also print its keys")]),
        command("list", "", "print the ids of all leases", |args| block_on(list(args))),
        command("keep-alive", "ID", "renew a lease until this command is stopped", |args| block_on(keep_alive(args)))
            .with(&[switch("once", "renew it only once")]),
    ],
);

fn id(args: &Args, wrong: &str) -> Result<i64> {
    let [id] = args.texts(wrong)?;
    go::parse_int(&id, 16).map_err(|why| Error::bad_arguments(format!("bad lease ID arg ({why}), expecting ID in Hex")))
}

/// Builds the output of a lease command. In JSON, the response header is flattened: its fields appear at the top level,
/// before the fields in `json`.
fn answer(
    printer: Printer,
    response: &impl Response,
    json: &[(&str, String)],
    fields: impl FnOnce(&mut Text),
) -> Answer {
    let json = || json::merge(&answers::header_json(response.header()), &json::object(json));
    answers::with_fields(printer, response, fields).json(json)
}

fn id_and_time(text: &mut Text, id: i64, ttl: i64) {
    answers::lease(text, "ID", id);
    text.field("TTL", ttl);
}

async fn grant(args: &Args) -> Result<()> {
    let [ttl] = args.texts("lease grant command needs TTL argument")?;
    let ttl = go::parse_int(&ttl, 10).map_err(|why| Error::bad_arguments(why).within("bad TTL"))?;
    let (client, printer) = connect(args).await?;
    let lease =
        client.call(&LeaseGrantRequest { ttl, id: 0 }).await.map_err(|error| error.within("failed to grant lease"))?;
    let json = [("ID", lease.id.to_string()), ("TTL", lease.ttl.to_string()), ("Error", json::text(&lease.error))];
    let answer = answer(printer, &lease, &json, |text| id_and_time(text, lease.id, lease.ttl));
    answer.line(format_args!("lease {} granted with TTL({}s)", lease_in_hex(lease.id), lease.ttl)).print()
}

async fn revoke(args: &Args) -> Result<()> {
    let id = id(args, "lease revoke command needs 1 argument")?;
    let (client, printer) = connect(args).await?;
    let response =
        client.call(&LeaseRevokeRequest { id }).await.map_err(|error| error.within("failed to revoke lease"))?;
    answers::with_fields(printer, &response, |_| ()).line(format_args!("lease {} revoked", lease_in_hex(id))).print()
}

async fn time_to_live(args: &Args) -> Result<()> {
    let request = LeaseTimeToLiveRequest {
        id: id(args, "lease timetolive command needs lease ID as argument")?,
        keys: args.switch("keys"),
    };
    let (client, printer) = connect(args).await?;
    let lease = client.call(&request).await.map_err(|error| error.with_code(NO_CONNECTION))?;
    let json = [
        ("id", lease.id.to_string()),
        ("ttl", lease.ttl.to_string()),
        ("granted-ttl", lease.granted_ttl.to_string()),
        ("keys", json::list_or_null(lease.keys.iter().map(|key| json::bytes(key)))),
    ];
    let fields = |text: &mut Text| {
        id_and_time(text, lease.id, lease.ttl);
        text.field("GrantedTTL", lease.granted_ttl);
        lease.keys.iter().for_each(|key| text.quoted("Key", key));
    };
    let simple = |text: &mut Text| {
        let id = lease_in_hex(lease.id);
        let line = format!("lease {id} granted with TTL({}s), remaining({}s)", lease.granted_ttl, lease.ttl);
        match (lease.granted_ttl, lease.ttl) {
            (0, -1) => text.line(format_args!("lease {id} already expired")),
            _ if request.keys => text.raw(&[line.as_bytes(), b", attached keys([", &lease.keys.join(&b' '), b"])"]),
            _ => text.line(line),
        }
    };
    answer(printer, &lease, &json, fields).simple(simple).print()
}

async fn list(args: &Args) -> Result<()> {
    let (client, printer) = connect(args).await?;
    let response = client.call(&LeaseLeasesRequest {}).await.map_err(|error| error.with_code(NO_CONNECTION))?;
    let ids = || response.leases.iter().map(|lease| lease.id);
    let json = [("leases", json::list(ids().map(|id| json::object(&[("id", id.to_string())]))))];
    let simple = |text: &mut Text| {
        text.line(format_args!("found {} leases", response.leases.len()));
        ids().for_each(|id| text.line(lease_in_hex(id)));
    };
    answer(printer, &response, &json, |text| ids().for_each(|id| answers::lease(text, "ID", id))).simple(simple).print()
}

async fn keep_alive(args: &Args) -> Result<()> {
    let id = id(args, "lease keep-alive command needs lease ID as argument")?;
    let (client, printer) = connect(args).await?;
    let print = |lease: &LeaseKeepAliveResponse| {
        let json = [("ID", lease.id.to_string()), ("TTL", lease.ttl.to_string())];
        let answer = answer(printer, lease, &json, |text| id_and_time(text, lease.id, lease.ttl));
        answer.line(format_args!("lease {} keepalived with TTL({})", lease_in_hex(lease.id), lease.ttl)).print()
    };
    let sent = Instant::now();
    let first = client.call(&LeaseKeepAliveRequest { id }).await.map_err(|error| error.with_code(NO_CONNECTION))?;
    match (args.switch("once"), first.ttl > 0) {
        (true, true) => return print(&first),
        (true, false) => return Err(Error::new(NO_CONNECTION, "etcdserver: requested lease not found")),
        (false, true) => {
            print(&first)?;
            renew(&client, id, sent, first.ttl, print).await?;
        }
        (false, false) => {}
    }
    if printer.format == Format::Simple {
        say(format_args!("lease {} expired or revoked.", lease_in_hex(id)))
    } else {
        Ok(())
    }
}

/// Keeps renewing a lease that had `ttl` seconds left at the time `since`, and passes each renewal to `each`. Returns
/// when the lease is gone, or when it may have expired because no member answered in time.
pub async fn renew(
    client: &Client,
    id: i64,
    mut since: Instant,
    mut ttl: i64,
    each: impl Fn(&LeaseKeepAliveResponse) -> Result<()>,
) -> Result<()> {
    loop {
        let life = Duration::from_secs(ttl.unsigned_abs()).min(FOREVER);
        let end = since + life;
        tokio::time::sleep_until(since + life / 3).await;
        let renewed = loop {
            since = Instant::now();
            match client.call_until(&LeaseKeepAliveRequest { id }, end.min(since + RENEWAL_TIME.max(life / 6))).await {
                Ok(renewed) if renewed.ttl > 0 => break renewed,
                Err(_) if Instant::now() < end => sleep(PAUSE).await,
                _ => return Ok(()),
            }
        };
        ttl = renewed.ttl;
        each(&renewed)?;
    }
}
