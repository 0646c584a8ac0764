//! `top`, which etcd does not have: shows what fills a store or a snapshot, and who causes a member's load.
use std::{path::Path, time::Duration};

use detcd_core::mvcc::prefixes::Grouping;
use detcd_node::proto::{
    detcdpb::{MeasureRequest, Measurement, PrefixSize, RequestLoad},
    etcdserverpb::AlarmRequest,
};
use tokio::time::Instant;

use crate::{
    command::{Args, Command, Kind, command, flag, number, text},
    ctl::{
        calls::Retry,
        client::{Opening, connect, decode},
        runtime::block_on,
    },
    error::{BAD_VALUE, Error, Result},
    go, json,
    output::{Format, Printer, Text},
    table, utl,
};

pub const TOP: Command = command(
    "top",
    "[FILE]",
    "show the prefixes that fill the store, and the clients and prefixes that cause a member's load\n\n\
     With FILE, show the prefixes that fill that snapshot. Only detcd has this command.",
    top,
)
.with(&[
    number("depth", "2", "largest number of parts in a prefix; /registry/pods/ has two"),
    text("separator", "/", "the character between the parts of a key"),
    flag("duration", Kind::Duration, "5s", "how long to count the member's requests; 0 shows only the store"),
    number("limit", "20", "number of rows in each table; 0 shows all"),
]);

/// The time that a member gets to add up its store.
const ADDING_TIME: Duration = Duration::from_secs(60);

fn top(args: &Args) -> Result<()> {
    let grouping = grouping(args)?;
    if Printer::new(args)?.format == Format::Fields {
        let error = Error::new(BAD_VALUE, "fields not supported as output format");
        return Err(error.advise("give simple, table, json or protobuf"));
    }
    if args.words.is_empty() {
        return block_on(of_member(args, grouping));
    }
    of_file(args, &args.only_file("top command accepts at most one file")?, grouping)
}

fn grouping(args: &Args) -> Result<Grouping> {
    let [separator] = args.bytes("separator")[..] else {
        return Err(
            Error::new(BAD_VALUE, "--separator is not a single byte").advise("give one ASCII character, such as /")
        );
    };
    let depth =
        u8::try_from(args.number("depth")).map_err(|_| Error::new(BAD_VALUE, "--depth is not from 0 to 255"))?;
    Ok(Grouping { separator, depth: depth.into() })
}

fn of_file(args: &Args, path: &Path, grouping: Grouping) -> Result<()> {
    let printer = Printer::new(args)?;
    let measurement = Measurement { prefixes: utl::prefixes(path, grouping)?, requests: Vec::new() };
    print(args, printer, measurement, Duration::ZERO)
}

async fn of_member(args: &Args, grouping: Grouping) -> Result<()> {
    let time = args.duration("duration");
    let duration_ms = u32::try_from(time.as_millis()).map_err(|_| Error::new(BAD_VALUE, "--duration is too long"))?;
    let request = MeasureRequest { depth: grouping.depth as u32, separator: grouping.separator.into(), duration_ms };
    let (client, printer) = connect(args).await?;
    // First make a cheap call with the usual, shorter timeout, to find a member that responds.
    client.call(&AlarmRequest::default()).await?;
    let opening = Opening::new("/detcdpb.Usage/Measure", &request, Retry::Repeat);
    match client.exchange(&opening, client.deadline().max(Instant::now() + ADDING_TIME) + time).await {
        Err(error) if error.text.contains("unknown service") => {
            Err(error.advise("the endpoint runs etcd, or an older detcd; save a snapshot, and run: top FILE"))
        }
        answer => print(args, printer, decode(answer?)?, time),
    }
}

fn print(args: &Args, printer: Printer, mut measurement: Measurement, time: Duration) -> Result<()> {
    let rows = |measurement: &Measurement| measurement.prefixes.len() + measurement.requests.len();
    let all_rows = rows(&measurement);
    if let Ok(limit @ 1..) = usize::try_from(args.number("limit")) {
        measurement.prefixes.truncate(limit);
        measurement.requests.truncate(limit);
    }
    let omitted = all_rows - rows(&measurement);
    let Measurement { prefixes, requests } = &measurement;
    let tables = |text: &mut Text| {
        let sizes = Vec::from_iter(prefixes.iter().map(size_row));
        text.raw(&[table::draw(&["Prefix", "Keys", "Revisions", "Size"], &sizes).trim_end().as_bytes()]);
        if !time.is_zero() {
            let loads = Vec::from_iter(requests.iter().map(load_row));
            let titles = ["Client", "Method", "Prefix", "Requests", "Received", "Sent"];
            text.line(format_args!("\nRequests to this member in {}:", go::duration(time)));
            text.raw(&[table::draw(&titles, &loads).trim_end().as_bytes()]);
        }
        if omitted > 0 {
            text.line(format_args!("Omitted rows: {omitted}. --limit 0 shows all."));
        }
    };
    let object = || {
        json::object(&[
            ("prefixes", json::list(prefixes.iter().map(size_object))),
            ("requests", json::list(requests.iter().map(load_object))),
        ])
    };
    printer.answer().simple(tables).table(tables).json(object).protobuf(&measurement).print()
}

/// Returns a prefix as text. Bytes that cannot be printed are escaped.
fn escaped(prefix: &[u8]) -> String {
    let quoted = go::quote(prefix);
    quoted[1..quoted.len() - 1].to_owned()
}

fn cell(text: String) -> String {
    if text.is_empty() { "(none)".to_owned() } else { text }
}

fn size_row(size: &PrefixSize) -> Vec<String> {
    vec![cell(escaped(&size.prefix)), size.keys.to_string(), size.revisions.to_string(), go::size(size.bytes)]
}

fn load_row(load: &RequestLoad) -> Vec<String> {
    // A member measures the sizes only for the service KV, in which no successful call is empty.
    let is_measured = load.request_bytes + load.response_bytes > 0;
    let size = |bytes| if is_measured { go::size(bytes) } else { "-".to_owned() };
    vec![
        cell(escaped(load.client.as_bytes())),
        load.method.clone(),
        cell(escaped(&load.prefix)),
        load.requests.to_string(),
        size(load.request_bytes),
        size(load.response_bytes),
    ]
}

fn size_object(size: &PrefixSize) -> String {
    json::object(&[
        ("prefix", json::text(&escaped(&size.prefix))),
        ("keys", size.keys.to_string()),
        ("revisions", size.revisions.to_string()),
        ("bytes", size.bytes.to_string()),
    ])
}

fn load_object(load: &RequestLoad) -> String {
    json::object(&[
        ("client", json::text(&load.client)),
        ("method", json::text(&load.method)),
        ("prefix", json::text(&escaped(&load.prefix))),
        ("requests", load.requests.to_string()),
        ("requestBytes", load.request_bytes.to_string()),
        ("responseBytes", load.response_bytes.to_string()),
    ])
}
