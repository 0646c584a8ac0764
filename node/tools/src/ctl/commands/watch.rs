//! `watch`: prints events, and runs a command for each. etcd's command is in `etcdctl/ctlv3/command/watch_command.go`.
use std::{env, os::unix::ffi::OsStringExt, thread};

use bytes::Bytes;
use detcd_node::proto::{
    etcdserverpb::{WatchCreateRequest, WatchResponse},
    mvccpb::Event,
};
use futures::{StreamExt, stream::FuturesUnordered};

use super::kv;
use crate::{
    command::{Args, Command, Flag, command, number, switch},
    ctl::{
        answers,
        answers::{key_and_value, key_fields},
        child,
        client::{Client, connect},
        lines,
        lines::Lines,
        runtime::block_on,
        status::TIMED_OUT,
        watcher,
        watcher::{Requests, Watcher},
    },
    error::{Error, INTERRUPTED, Result, warn},
    go, json,
    output::{Printer, Text, say},
};

const FLAGS: &[Flag] = &[
    kv::PREFIX,
    number("rev", "0", "begin at this revision; 0 is the next one"),
    switch("prev-kv", "also print each key as it was before"),
    switch("progress-notify", "ask for periodic progress notifications with the member's revision"),
    switch("interactive", "read lines such as `watch KEY --prefix` and `progress` from standard input").letter(b'i'),
];

pub const WATCH: Command = command(
    "watch",
    "KEY [RANGE_END] [-- COMMAND...]",
    "print each change of keys\n\n\
     COMMAND runs for each event, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE.\n\
     The variables ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END can replace the arguments.",
    |args| block_on(watch(args)),
)
.with(FLAGS);

/// The command definition that is used to parse a `watch ...` line from standard input.
static LINE: Command = command("watch", "", "", |_| Ok(())).with(FLAGS);

/// A watch and what to do with its events.
struct Job<'a> {
    watcher: Watcher<'a>,
    command: Vec<Bytes>,
    printer: Printer,
}

async fn watch(args: &Args) -> Result<()> {
    if args.switch("interactive") {
        range_of_variables()?;
        let (client, printer) = connect(args).await?;
        return interact(&client, printer).await;
    }
    let (request, command) = parse(args)?;
    let (client, printer) = connect(args).await?;
    let mut job = Job { watcher: Watcher::new(&client, request, true), command, printer };
    let cause = match job.begin(&client).await? {
        Some(refusal) => refusal,
        None => job.run().await?,
    };
    Err(Error { advice: cause.advice, ..Error::new(INTERRUPTED, "watch is canceled by the server") })
}

async fn interact(client: &Client, printer: Printer) -> Result<()> {
    let (typing, mut typed) = tokio::sync::mpsc::channel(1);
    let mut input = Lines::new();
    thread::spawn(move || while typing.blocking_send(input.read()).is_ok() {});
    let mut jobs = FuturesUnordered::new();
    let mut watches = Vec::new();
    loop {
        let line = tokio::select! {
            biased;
            Some(ended) = jobs.next() => Result::map(ended, |_| None)?,
            line = typed.recv() => line,
        };
        let Some(line) = line else { continue };
        let line =
            line.map_err(|error| Error { text: format!("error reading watch request line: {}", error.text), ..error })?;
        let shown = String::from_utf8_lossy(&line);
        let Ok(words) = lines::words(&line).inspect_err(|error| warn(format_args!("Invalid command ({})", error.text)))
        else {
            continue;
        };
        match &words[..] {
            [] => warn(format_args!("Invalid command: {shown} (watch and progress supported)")),
            [name] if name == "watch" && range_of_variables()?.is_empty() => {
                warn(format_args!("Invalid command {shown} (command type or key is not provided)"));
            }
            [name, rest @ ..] if name == "watch" => {
                match Args::parse(&LINE, "watch", rest).and_then(|args| parse(&args)) {
                    Ok((request, command)) => {
                        let mut job = Job { watcher: Watcher::new(client, request, true), command, printer };
                        if job.begin(client).await?.is_none() {
                            watches.push(job.watcher.requests());
                            jobs.push(job.run());
                        }
                    }
                    Err(error) => warn(format_args!("Invalid command {shown} ({})", error.text)),
                }
            }
            [name, ..] if name == "progress" => watches.iter().for_each(Requests::ask_for_progress),
            _ => warn(format_args!("Invalid command {shown} (only support watch)")),
        }
    }
}

/// Parses the arguments into the watch request and the command to run.
fn parse(args: &Args) -> Result<(WatchCreateRequest, Vec<Bytes>)> {
    let (words, command) = args.words.split_at(args.dashes.unwrap_or(args.words.len()));
    let wrong = |detail: &str| Err(Error::bad_arguments(format!("bad number of arguments{detail}")));
    let variables = range_of_variables()?;
    if args.dashes.is_some() && command.is_empty() {
        return wrong(" (found separator --, but no commands)");
    }
    if !words.is_empty() && !variables.is_empty() {
        return wrong(" (found conflicting environment key)");
    }
    let (key, range_end) = match (&[words, &variables].concat()[..], args.switch("prefix")) {
        ([key], true) => kv::with_prefix(key),
        ([key], false) => (key.clone(), Bytes::new()),
        ([_, _], true) => return Err(Error::bad_arguments("`range_end` and `--prefix` are mutually exclusive")),
        ([key, end], false) => (key.clone(), end.clone()),
        _ => return wrong(""),
    };
    let request = WatchCreateRequest {
        key,
        range_end,
        start_revision: args.number("rev"),
        progress_notify: args.switch("progress-notify"),
        prev_kv: args.switch("prev-kv"),
        ..WatchCreateRequest::default()
    };
    Ok((request, command.to_vec()))
}

/// Reads the range to watch from `ETCDCTL_WATCH_KEY` and `ETCDCTL_WATCH_RANGE_END`. Returns `[]`, `[key]` or
/// `[key, range_end]`.
fn range_of_variables() -> Result<Vec<Bytes>> {
    let variable =
        |name| env::var_os(name).filter(|value| !value.is_empty()).map(|value| Bytes::from(value.into_vec()));
    match (variable("ETCDCTL_WATCH_KEY"), variable("ETCDCTL_WATCH_RANGE_END")) {
        (None, Some(end)) => Err(Error::bad_arguments(format!(
            "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}",
            go::quote(&end)
        ))),
        (key, end) => Ok(key.into_iter().chain(end).collect()),
    }
}

impl Job<'_> {
    /// Starts the watch. Returns `Ok(None)` on success, and `Ok(Some(reason))` if the member refuses the watch. A
    /// timeout is an `Err`.
    async fn begin(&mut self, client: &Client) -> Result<Option<Error>> {
        match self.watcher.begin(client.deadline()).await {
            Ok(()) => Ok(None),
            Err(error) if error.text == TIMED_OUT => Err(error),
            Err(refusal) => self.end(refusal, &WatchResponse { canceled: true, ..Default::default() }).map(Some),
        }
    }

    /// Prints events until the watch ends, and returns why it ended.
    async fn run(mut self) -> Result<Error> {
        loop {
            let response = match self.watcher.next().await {
                Ok(response) if response.canceled => return self.end(watcher::reason(&response), &response),
                Ok(response) => response,
                Err(cause) => return self.end(cause, &WatchResponse { canceled: true, ..Default::default() }),
            };
            let revision = response.header.unwrap_or_default().revision;
            if response.events.is_empty() {
                say(format_args!("progress notify: {revision}"))?;
            }
            print(self.printer, &response)?;
            for event in response.events.iter().filter(|_| !self.command.is_empty()) {
                self.run_command(revision, event).await?;
            }
        }
    }

    fn end(&self, cause: Error, response: &WatchResponse) -> Result<Error> {
        warn(format_args!("watch was canceled ({})", cause.text));
        print(self.printer, response)?;
        Ok(cause)
    }

    async fn run_command(&self, revision: i64, event: &Event) -> Result<()> {
        let kv = event.kv.clone().unwrap_or_default();
        let variables = [
            ("ETCD_WATCH_REVISION", revision.to_string()),
            ("ETCD_WATCH_EVENT_TYPE", go::quote(event.r#type().as_str_name().as_bytes())),
            ("ETCD_WATCH_KEY", go::quote(&kv.key)),
            ("ETCD_WATCH_VALUE", go::quote(&kv.value)),
        ];
        child::run(&self.command, &variables.map(|(name, value)| (name, value.into()))).await.map_err(|error| {
            let words: Vec<_> = self.command.iter().map(|word| go::quote(word)).collect();
            warn(format_args!("command [{}] error ({})", words.join(" "), error.text));
            Error::failed("")
        })
    }
}

fn print(printer: Printer, response: &WatchResponse) -> Result<()> {
    let WatchResponse { header, events, compact_revision, canceled, .. } = response;
    let simple = |text: &mut Text| {
        for event in events {
            text.line(event.r#type().as_str_name());
            event.prev_kv.iter().chain(&event.kv).for_each(|kv| key_and_value(text, kv));
        }
    };
    let fields = |text: &mut Text| {
        answers::header(text, header.unwrap_or_default());
        for event in events {
            text.field("Type", event.r#type().as_str_name());
            event.prev_kv.iter().for_each(|kv| key_fields(text, "Prev", kv));
            event.kv.iter().for_each(|kv| key_fields(text, "", kv));
        }
    };
    let json = || {
        let events = events.iter().map(|event| json::message("mvccpb.Event", event));
        json::object(&[
            ("Header", answers::header_json(header.unwrap_or_default())),
            ("Events", if header.is_some() { json::list(events) } else { "null".into() }),
            ("CompactRevision", compact_revision.to_string()),
            ("Canceled", canceled.to_string()),
            ("Created", false.to_string()),
        ])
    };
    let message = WatchResponse { watch_id: 0, cancel_reason: String::new(), ..response.clone() };
    printer.answer().simple(simple).fields(fields).json(json).protobuf(&message).print()
}
