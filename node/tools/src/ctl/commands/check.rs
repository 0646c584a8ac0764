//! `check perf` and `check datascale`: write keys under a prefix, judge the cluster by etcd's limits, and delete the
//! keys again. etcd's counterparts are in `etcdctl/ctlv3/command/check.go`.
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use bytes::Bytes;
use detcd_node::proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, RangeRequest,
};
use futures::future::{join_all, try_join_all};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, sleep_until, timeout},
};

use super::{kv, repair};
use crate::{
    command::{Args, Command, Flag, command, group, switch, text},
    ctl::{
        calls::Response,
        client::{Client, connect},
        connection::Place,
        options::Options,
        runtime::{block_on, interruption},
    },
    error::{BAD_INPUT, BAD_VALUE, Error, Result, describe},
    output::say,
    progress::Progress,
};

const PERF_SECONDS: u64 = 60;
const SLOWEST_SECONDS_MAX: f64 = 0.5;
const DEVIATION_SECONDS_MAX: f64 = 0.1;
/// The timeout for each of the three clean-up calls: the deletion, the compaction and the defragmentation.
const CLEAN_UP: Duration = Duration::from_secs(30);

struct Size {
    names: [&'static str; 2],
    clients: usize,
    /// The rate of puts for `check perf`.
    puts_per_second: u64,
    /// The number of keys for `check datascale`.
    keys: u64,
}

const SIZES: [Size; 4] = [
    Size { names: ["s", "small"], clients: 50, puts_per_second: 150, keys: 10_000 },
    Size { names: ["m", "medium"], clients: 200, puts_per_second: 1_000, keys: 100_000 },
    Size { names: ["l", "large"], clients: 500, puts_per_second: 8_000, keys: 1_000_000 },
    Size { names: ["xl", "xLarge"], clients: 1_000, puts_per_second: 15_000, keys: 3_000_000 },
];

const LOAD: Flag = text("load", "s", "s, m, l or xl").choices(&["s", "m", "l", "xl"]);
const COMPACT: Flag = switch("auto-compact", "at the end, compact the history of all keys");
const DEFRAGMENT: Flag = switch("auto-defrag", "at the end, defragment the endpoints");
const PREFIX_HELP: &str = "beginning of the keys that it writes and deletes";

pub const CHECK: Command = group(
    "check",
    "tests of the cluster",
    &[
        repair::DATA,
        command("perf", "", "check for a minute that the cluster keeps up with 150 to 15,000 puts a second", |args| {
            block_on(perf(args))
        })
        .with(&[LOAD, text("prefix", "/etcdctl-check-perf/", PREFIX_HELP), COMPACT, DEFRAGMENT]),
        command(
            "datascale",
            "",
            "print the memory that the first endpoint needs for 10,000 to 3 million keys",
            |args| block_on(scale(args)),
        )
        .with(&[LOAD, text("prefix", "/etcdctl-check-datascale/", PREFIX_HELP), COMPACT, DEFRAGMENT]),
    ],
);

struct Check<'a> {
    args: &'a Args,
    size: &'static Size,
    client: Client,
    prefix: Bytes,
}

struct Load {
    puts: u64,
    key_bytes: usize,
    value_bytes: usize,
    /// The duration over which the puts are spread evenly. Puts that have not been sent by its end are skipped.
    time: Option<Duration>,
}

#[derive(Default)]
struct Results {
    /// The duration of each put that succeeded.
    seconds: Vec<f64>,
    errors: BTreeMap<String, u64>,
}

async fn perf(args: &Args) -> Result<()> {
    let check = Check::begin(args).await?;
    let rate = check.size.puts_per_second;
    let load = Load {
        puts: rate * PERF_SECONDS,
        key_bytes: 256,
        value_bytes: 1_024,
        time: Some(Duration::from_secs(PERF_SECONDS)),
    };
    let start = Instant::now();
    let results = check.write(&load).await;
    let took = start.elapsed().as_secs_f64();
    check.clean_up().await?;
    let results = results?;
    let count = results.seconds.len() as f64;
    let mean = results.seconds.iter().sum::<f64>() / count;
    let deviation = (results.seconds.iter().map(|time| (time - mean).powi(2)).sum::<f64>() / count.max(1.0)).sqrt();
    let slowest = results.seconds.iter().copied().fold(0.0, f64::max);
    let verdicts = [
        (
            count / took > 0.9 * rate as f64,
            "Throughput is",
            "FAIL: Throughput too low:",
            format!("{} writes/s", (count / took) as u64 + 1),
        ),
        (
            slowest <= SLOWEST_SECONDS_MAX,
            "Slowest request took",
            "Slowest request took too long:",
            format!("{slowest:.6}s"),
        ),
        (deviation <= DEVIATION_SECONDS_MAX, "Stddev is", "Stddev too high:", format!("{deviation:.6}s")),
    ];
    let mut passes = results.has_no_errors()?;
    for (holds, good, bad, figure) in verdicts {
        say(if holds { format!("PASS: {good} {figure}") } else { format!("{bad} {figure}") })?;
        passes &= holds;
    }
    say(if passes { "PASS" } else { "FAIL" })?;
    if passes { Ok(()) } else { Err(Error::failed("")) }
}

async fn scale(args: &Args) -> Result<()> {
    let check = Check::begin(args).await?;
    let Size { keys, clients, .. } = check.size;
    let before = resident_bytes(&check.client.options).await?;
    say(format_args!(
        "Start data scale check for work load [{keys} key-value pairs, 1024 bytes per key-value, {clients} concurrent clients]."
    ))?;
    let results = check.write(&Load { puts: *keys, key_bytes: 512, value_bytes: 512, time: None }).await;
    let after = resident_bytes(&check.client.options).await;
    check.clean_up().await?;
    if !results?.has_no_errors()? {
        return Err(Error::failed(""));
    }
    say(format_args!("PASS: Approximate system memory used : {:.2} MB.", (after? - before) / f64::from(1 << 20)))
}

impl Check<'_> {
    async fn begin(args: &Args) -> Result<Check<'_>> {
        let name = args.text("load");
        let unknown = || Error::new(BAD_VALUE, format!("unknown load option {name}")).advise("use s, m, l or xl");
        let size = SIZES.iter().find(|size| size.names.contains(&name.as_str())).ok_or_else(unknown)?;
        let prefix = args.bytes("prefix");
        if prefix.is_empty() {
            return Err(Error::bad_arguments("--prefix is empty, so the check would delete all keys"));
        }
        let (client, _) = connect(args).await?;
        let (key, range_end) = kv::with_prefix(&prefix);
        if !client.call(&RangeRequest { key, range_end, limit: 1, ..RangeRequest::default() }).await?.kvs.is_empty() {
            let prefix = args.text("prefix");
            return Err(Error::new(
                BAD_INPUT,
                format!("prefix {prefix:?} has keys. Delete with 'etcdctl del --prefix {prefix}' first"),
            ));
        }
        // Raise the limit on open files, because each client has its own connection. If that fails, the clients' errors
        // say so.
        let _ = detcd_os::process_stats::raise_files_max();
        Ok(Check { args, size, client, prefix })
    }

    async fn write(&self, load: &Load) -> Result<Results> {
        let options = &self.client.options;
        let mut clients = Vec::new();
        // Connect a few clients at a time, because each log-in is expensive for the server.
        for numbers in Vec::from_iter(0..self.size.clients).chunks(4) {
            let endpoint = |number: &usize| &options.endpoints[number % options.endpoints.len()];
            clients
                .extend(try_join_all(numbers.iter().map(|number| Client::new(options.only(endpoint(number))))).await?);
        }
        let start = Instant::now();
        let next = Cell::new(0);
        let results = RefCell::new(Results::default());
        let progress = RefCell::new(Progress::new("writing"));
        let value = Bytes::from(vec![0; load.value_bytes]);
        let work = async |client: &Client| {
            while next.get() < load.puts && load.time.is_none_or(|time| start.elapsed() < time) {
                let number = next.replace(next.get() + 1);
                if let Some(time) = load.time {
                    sleep_until(start + time.mul_f64(number as f64 / load.puts as f64)).await;
                }
                // Encode the number in little-endian order, so that consecutive puts go to keys that are far apart.
                let key = [&self.prefix[..], &number.to_le_bytes(), &vec![0; load.key_bytes - 8]].concat().into();
                let sent = Instant::now();
                match client.call(&PutRequest { key, value: value.clone(), ..PutRequest::default() }).await {
                    Ok(_) => results.borrow_mut().seconds.push(sent.elapsed().as_secs_f64()),
                    Err(error) => *results.borrow_mut().errors.entry(error.text).or_default() += 1,
                }
                progress.borrow_mut().show(number, load.puts);
            }
        };
        let mut interrupted = None;
        // Let the puts in flight finish before the keys are deleted.
        let stop = async {
            interrupted = Some(interruption().await);
            next.set(load.puts);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            _ = join_all(clients.iter().map(&work)) => {}
            () = stop => {}
        }
        interrupted.map_or(Ok(results.take()), Err)
    }

    async fn clean_up(&self) -> Result<()> {
        let (key, range_end) = kv::with_prefix(&self.prefix);
        let deleted = self
            .client
            .call_until(&DeleteRangeRequest { key, range_end, prev_kv: false }, Instant::now() + CLEAN_UP)
            .await;
        let left =
            || format!("the keys of the check are left; delete them with: del --prefix {}", self.args.text("prefix"));
        let revision = deleted.map_err(|error| error.advise(left()))?.header().revision;
        if self.args.switch("auto-compact") {
            say(format_args!("Compacting with revision {revision}"))?;
            self.client.call_until(&CompactionRequest { revision, physical: true }, Instant::now() + CLEAN_UP).await?;
            say(format_args!("Compacted with revision {revision}"))?;
        }
        for endpoint in self.client.options.endpoints.iter().filter(|_| self.args.switch("auto-defrag")) {
            say(format_args!("Defragmenting {endpoint:?}"))?;
            let member = Client::new(self.client.options.only(endpoint)).await?;
            member.call_until(&DefragmentRequest {}, Instant::now() + CLEAN_UP).await?;
            say(format_args!("Defragmented {endpoint:?}"))?;
        }
        Ok(())
    }
}

impl Results {
    /// Prints the errors, if any. Returns true if there were none.
    fn has_no_errors(&self) -> Result<bool> {
        if !self.errors.is_empty() {
            say("FAIL: too many errors")?;
        }
        for (text, count) in &self.errors {
            say(format_args!("FAIL: ERROR({text}) -> {count}"))?;
        }
        Ok(self.errors.is_empty())
    }
}

/// Returns the resident memory of the member at the first endpoint, read from its `/metrics` page.
async fn resident_bytes(options: &Options) -> Result<f64> {
    let endpoint = &options.endpoints[0];
    let place = Place::new(endpoint, options.tls.is_default);
    let mut page = Vec::new();
    let get = async {
        let mut stream = place.dial(options, b"http/1.1").await?;
        stream.write_all(format!("GET /metrics HTTP/1.0\r\nHost: {}\r\n\r\n", place.authority()).as_bytes()).await?;
        stream.read_to_end(&mut page).await
    };
    let why = match timeout(options.command_timeout, get).await {
        Ok(Ok(_)) => "the page does not have it".to_owned(),
        Ok(Err(error)) => describe(&error),
        Err(_) => "no answer in time".to_owned(),
    };
    let page = String::from_utf8_lossy(&page);
    let bytes = page.lines().find_map(|line| line.strip_prefix("process_resident_memory_bytes ")?.trim().parse().ok());
    bytes.ok_or_else(|| {
        Error::failed(format!("could not read process_resident_memory_bytes from {endpoint}/metrics: {why}"))
    })
}
