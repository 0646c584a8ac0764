//! `endpoint` and `defrag`: commands that go to each of the endpoints. etcd's counterparts are `ep_command.go` and
//! `defrag_command.go` in `etcdctl/ctlv3/command`.
use std::time::Instant;

use detcd_node::proto::etcdserverpb::{
    AlarmRequest, DefragmentRequest, HashKvRequest, MemberListRequest, RangeRequest, StatusRequest, StatusResponse,
};
use futures::future::join_all;

use crate::{
    command::{Args, Command, Flag, command, group, number, switch, text},
    ctl::{
        answers,
        calls::{Call, Response},
        client::{Client, discover},
        options::Options,
        runtime::block_on,
        status::DENIED,
    },
    error::{Error, Result, warn},
    go, json,
    output::{Answer, Format, Printer, Text, say},
    utl,
};

const CLUSTER: Flag = switch("cluster", "use the client URLs of all members");

pub const ENDPOINT: Command = group(
    "endpoint",
    "the state of each endpoint",
    &[
        command("health", "", "check that each endpoint reaches a quorum, and that there is no alarm", |args| {
            block_on(health(args))
        }),
        command(
            "status",
            "",
            "print each endpoint's ID, version, database size, role, and Raft term and index",
            |args| block_on(status(args)),
        ),
        command("hashkv", "", "print a hash of each endpoint's keys and their history", |args| block_on(hash(args)))
            .with(&[number("rev", "0", "hash up to this revision; 0 means the current one")]),
    ],
)
.with(&[CLUSTER]);

pub const DEFRAG: Command = command("defrag", "", "defragment each endpoint; detcd never needs this", |args| {
    if args.file("data-dir").is_some() { utl::defragment(args) } else { block_on(defragment(args)) }
})
.with(&[CLUSTER, text("data-dir", "", "work on the directory of a stopped member, as etcdutl does")]);

const STATUS_TITLES: [&str; 16] = [
    "endpoint",
    "id",
    "version",
    "storage version",
    "db size",
    "in use",
    "percentage not in use",
    "quota",
    "is leader",
    "is learner",
    "raft term",
    "raft index",
    "raft applied index",
    "errors",
    "downgrade target version",
    "downgrade enabled",
];

struct Health<'a> {
    endpoint: &'a str,
    took: String,
    /// The error, which is empty if the endpoint is healthy.
    error: String,
    advice: Option<String>,
}

/// Returns the printer, and the client options with the endpoints to query. With `--cluster` these are the endpoints of
/// all members.
async fn chosen(args: &Args) -> Result<(Options, Printer)> {
    let printer = Printer::new(args)?;
    let options = discover(args).await?;
    if !args.switch("cluster") {
        return Ok((options, printer));
    }
    let client = Client::new(options).await?;
    let list = client.call(&MemberListRequest { linearizable: true }).await.map_err(|error| Error {
        text: format!("failed to fetch endpoints from etcd cluster member list: {}", error.text),
        ..error
    })?;
    let endpoints = list.members.into_iter().flat_map(|member| member.client_ur_ls).collect();
    Ok((Options { endpoints, ..client.options }, printer))
}

async fn ask<C: Call>(options: &Options, endpoint: &str, request: &C) -> Result<C::Response> {
    Client::new(options.only(endpoint)).await?.call(request).await
}

/// Sends `request` to all endpoints concurrently, and prints a warning for each that fails. `what` names the requested
/// information in that warning. Returns the successful `(endpoint, response)` pairs, and the last error if any.
async fn ask_all<'a, C: Call>(
    options: &'a Options,
    request: &C,
    what: &str,
) -> (Vec<(&'a str, C::Response)>, Option<Error>) {
    let results = join_all(options.endpoints.iter().map(|endpoint| ask(options, endpoint, request))).await;
    let mut answers = Vec::new();
    let mut failure = None;
    for (endpoint, result) in options.endpoints.iter().zip(results) {
        match result {
            Ok(answer) => answers.push((endpoint.as_str(), answer)),
            Err(error) => {
                warn(format_args!("Failed to get the {what} of endpoint {endpoint} ({})", error.text));
                failure = Some(error);
            }
        }
    }
    (answers, failure)
}

/// Formats `(endpoint, response)` pairs for the `json` and `fields` output formats. `name` is the JSON key under which
/// each response appears.
fn list<R: Response>(printer: Printer, answers: &[(&str, R)], name: &str, fields: fn(&mut Text, &str, &R)) -> Answer {
    let item = |(endpoint, answer): &(&str, R)| {
        json::object(&[("Endpoint", json::text(endpoint)), (name, answers::to_json(answer))])
    };
    printer.answer().json(|| json::list_or_null(answers.iter().map(item))).fields(|text| {
        for (endpoint, answer) in answers {
            answers::header(text, answer.header());
            fields(text, endpoint, answer);
            text.line("");
        }
    })
}

async fn status(args: &Args) -> Result<()> {
    let (options, printer) = chosen(args).await?;
    let (answers, failure) = ask_all(&options, &StatusRequest {}, "status").await;
    let rows: Vec<_> = answers.iter().map(|(endpoint, status)| status_row(endpoint, status)).collect();
    list(printer, &answers, "Status", status_fields).rows(&STATUS_TITLES, &rows).print()?;
    failure.map_or(Ok(()), |error| Err(Error { text: String::new(), ..error }))
}

fn status_row(endpoint: &str, status: &StatusResponse) -> Vec<String> {
    let id = status.header().member_id;
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    let in_use_percent = status.db_size_in_use.saturating_mul(100).checked_div(status.db_size).unwrap_or(100);
    vec![
        endpoint.to_owned(),
        format!("{id:x}"),
        status.version.clone(),
        status.storage_version.clone(),
        go::size(status.db_size as u64),
        go::size(status.db_size_in_use as u64),
        format!("{}%", 100 - in_use_percent),
        go::size(status.db_size_quota as u64),
        (status.leader == id).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

fn status_fields(text: &mut Text, endpoint: &str, status: &StatusResponse) {
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    text.quoted("Version", &status.version);
    text.quoted("StorageVersion", &status.storage_version);
    text.field("DBSize", status.db_size);
    text.field("DBSizeInUse", status.db_size_in_use);
    text.field("DBSizeQuota", status.db_size_quota);
    text.field("Leader", status.leader);
    text.field("IsLearner", status.is_learner);
    text.field("RaftIndex", status.raft_index);
    text.field("RaftAppliedIndex", status.raft_applied_index);
    text.field("Errors", format_args!("[{}]", status.errors.join(" ")));
    text.quoted("Endpoint", endpoint);
    text.quoted("DowngradeTargetVersion", downgrade.target_version);
    text.field("DowngradeEnabled", downgrade.enabled);
}

async fn hash(args: &Args) -> Result<()> {
    let (options, printer) = chosen(args).await?;
    let (answers, failure) = ask_all(&options, &HashKvRequest { revision: args.number("rev") }, "hash").await;
    let rows = answers
        .iter()
        .map(|(endpoint, hash)| vec![(*endpoint).to_owned(), hash.hash.to_string(), hash.hash_revision.to_string()]);
    let answer = list(printer, &answers, "HashKV", |text, endpoint, hash| {
        text.quoted("Endpoint", endpoint);
        text.field("Hash", hash.hash);
        text.field("HashRevision", hash.hash_revision);
    });
    answer.rows(&["endpoint", "hash", "hash revision"], &Vec::from_iter(rows)).print()?;
    failure.map_or(Ok(()), Err)
}

async fn health(args: &Args) -> Result<()> {
    let (options, printer) = chosen(args).await?;
    let all = join_all(options.endpoints.iter().map(|endpoint| examine(&options, endpoint))).await;
    let row = |one: &Health| {
        vec![one.endpoint.to_owned(), one.error.is_empty().to_string(), one.took.clone(), one.error.clone()]
    };
    let simple = |text: &mut Text| {
        for Health { endpoint, took, .. } in all.iter().filter(|one| one.error.is_empty()) {
            text.line(format_args!("{endpoint} is healthy: successfully committed proposal: took = {took}"));
        }
    };
    let fields = |text: &mut Text| {
        for Health { endpoint, took, error, .. } in &all {
            text.quoted("Endpoint", endpoint);
            text.field("Health", error.is_empty());
            text.field("Took", took);
            text.field("Error", format_args!("{error}\n"));
        }
    };
    let item = |Health { endpoint, took, error, .. }: &Health| {
        let members = [
            ("endpoint", json::text(endpoint)),
            ("health", error.is_empty().to_string()),
            ("took", json::text(took)),
            ("error", json::text(error)),
        ];
        json::object(&members[..if error.is_empty() { 3 } else { 4 }])
    };
    let answer = printer.answer().rows(&["endpoint", "health", "took", "error"], &Vec::from_iter(all.iter().map(row)));
    answer.simple(simple).fields(fields).json(|| json::list_or_null(all.iter().map(item))).print()?;
    let mut result = Ok(());
    for Health { endpoint, error, advice, .. } in all.iter().filter(|one| !one.error.is_empty()) {
        advice.iter().for_each(|advice| warn(format_args!("{}: {advice}", args.program)));
        if printer.format == Format::Simple {
            warn(format_args!("{endpoint} is unhealthy: failed to commit proposal: {error}"));
        }
        result = Err(Error::failed("unhealthy cluster"));
    }
    result
}

async fn examine<'a>(options: &Options, endpoint: &'a str) -> Health<'a> {
    let client = match Client::new(options.only(endpoint)).await {
        Ok(client) => client,
        Err(Error { text, advice, .. }) => return Health { endpoint, took: String::new(), error: text, advice },
    };
    let start = Instant::now();
    let deadline = client.deadline();
    let read = client.call_until(&RangeRequest { key: "health".into(), ..RangeRequest::default() }, deadline).await;
    let took = go::duration(start.elapsed());
    // "Permission denied" counts as healthy, because it still shows that the member reached a quorum.
    if let Some(Error { text, advice, .. }) = read.err().filter(|error| error.text != DENIED) {
        return Health { endpoint, took, error: text, advice };
    }
    let (error, advice) = match client.call_until(&AlarmRequest::default(), deadline).await {
        Ok(list) if list.alarms.is_empty() => (String::new(), None),
        Ok(list) => {
            let names: String = list.alarms.iter().map(|alarm| format!("{} ", alarm.alarm().as_str_name())).collect();
            (format!("Active Alarm(s): {names}"), None)
        }
        Err(error) => ("Unable to fetch the alarm list".to_owned(), Some(error.text)),
    };
    Health { endpoint, took, error, advice }
}

/// Defragments one member after another, because etcd serves nothing while it defragments.
async fn defragment(args: &Args) -> Result<()> {
    let (options, _) = chosen(args).await?;
    let mut result = Ok(());
    for endpoint in &options.endpoints {
        let start = Instant::now();
        let answer = ask(&options, endpoint, &DefragmentRequest {}).await;
        let took = go::duration(start.elapsed());
        match answer {
            Ok(_) => say(format_args!("Finished defragmenting etcd member[{endpoint}]. took {took}"))?,
            Err(error) => {
                warn(format_args!("Failed to defragment etcd member[{endpoint}]. took {took}. ({})", error.text));
                result = Err(Error { text: String::new(), ..error });
            }
        }
    }
    result
}
