//! `get`, `put` and `del`. `txn` reuses this module's code to build requests and print answers. etcd's counterparts are
//! `get_command.go`, `put_command.go` and `del_command.go` in `etcdctl/ctlv3/command`.
use std::{io::Read, time::Duration};

use bytes::Bytes;
use detcd_node::proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RangeStreamResponse,
    range_request::{SortOrder, SortTarget},
};

use crate::{
    command::{Args, Command, Flag, command, number, switch, text},
    ctl::{
        answers,
        answers::{key_and_value, key_fields},
        calls::{Response, Retry},
        client::{Opening, connect, decode},
        runtime::block_on,
    },
    error::{BAD_VALUE, Error, Result, warn},
    go,
    output::{Format, Printer, Text},
};

/// A single zero byte. As a key it is the smallest one, and as a range end it means that the range is unbounded.
const ZERO: Bytes = Bytes::from_static(&[0]);
/// The time that the user gets to cancel a deletion, after the warning that two arguments mean a range.
const TIME_TO_CANCEL: Duration = Duration::from_secs(2);

pub const PUT_LACKS_VALUE: &str = "put command needs 1 argument and input from stdin or 2 arguments";

pub const PREFIX: Flag = switch("prefix", "all keys that begin with KEY");
pub const FROM_KEY: Flag = switch("from-key", "KEY and all keys after it");
pub const CONSISTENCY: Flag =
    text("consistency", "l", "l is linearizable; s is serializable, and may be out of date").choices(&["l", "s"]);

pub const GET: Command = command("get", "KEY [RANGE_END]", "print keys and their values", |args| block_on(get(args)))
    .with(&[
        PREFIX,
        FROM_KEY,
        switch("keys-only", "leave out the values"),
        switch("print-value-only", "leave out the keys, in the simple format"),
        switch("count-only", "only the number of keys; needs --write-out=fields"),
        number("limit", "0", "maximum number of keys; 0 means no limit"),
        number("rev", "0", "read as of this revision; 0 means the current one"),
        text("sort-by", "", "KEY, VALUE, CREATE, MODIFY or VERSION")
            .choices(&["KEY", "VALUE", "CREATE", "MODIFY", "VERSION"]),
        text("order", "", "ASCEND or DESCEND").choices(&["ASCEND", "DESCEND"]),
        number("min-create-rev", "0", "only keys that were created at or after this revision"),
        number("max-create-rev", "0", "only keys that were created at or before this revision"),
        number("min-mod-rev", "0", "only keys that were last changed at or after this revision"),
        number("max-mod-rev", "0", "only keys that were last changed at or before this revision"),
        CONSISTENCY,
        switch("stream", "let the member send the answer in pieces; needs detcd or etcd 3.7"),
    ]);

pub const PUT: Command = command(
    "put",
    "KEY [VALUE]",
    "set a key\n\nWithout VALUE, the value is read from standard input.\n\
     Write -- before a key or a value that begins with a dash.",
    |args| block_on(put(args)),
)
.with(&[
    text("lease", "0", "ID of the lease to attach the key to, in hexadecimal"),
    switch("prev-kv", "print the key as it was before"),
    switch("ignore-value", "keep the key's value"),
    switch("ignore-lease", "keep the key's lease"),
]);

pub const DEL: Command =
    command("del", "KEY [RANGE_END]", "delete keys, and print their number", |args| block_on(del(args))).with(&[
        PREFIX,
        FROM_KEY,
        switch("prev-kv", "print the keys as they were before"),
        switch("range", "confirm that RANGE_END is intended, which skips a two-second pause for Ctrl-C"),
    ]);

/// An answer that can be printed by itself, or as part of a transaction's answer.
pub trait Printed: Response {
    fn simple(&self, text: &mut Text);
    /// Writes the response in the `fields` output format, without the response header.
    fn fields(&self, text: &mut Text);

    fn print(&self, printer: Printer) -> Result<()> {
        answers::with_fields(printer, self, |text| self.fields(text)).simple(|text| self.simple(text)).print()
    }
}

async fn get(args: &Args) -> Result<()> {
    let request = range_request(args)?;
    let (client, printer) = connect(args).await?;
    let is_values_only = args.switch("print-value-only");
    if request.count_only && printer.format != Format::Fields {
        return Err(Error::bad_arguments("--count-only is only for `--write-out=fields`"));
    }
    if is_values_only && printer.format != Format::Simple {
        return Err(Error::bad_arguments("print-value-only is only for `--write-out=simple`"));
    }
    let response = if args.switch("stream") {
        let opening = Opening::new("/etcdserverpb.KV/RangeStream", &request, Retry::Repeat);
        let pieces: RangeStreamResponse = decode(client.exchange(&opening, client.deadline()).await?)?;
        pieces.range_response.unwrap_or_default()
    } else {
        client.call(&request).await?
    };
    if is_values_only {
        return printer.answer().simple(|text| response.kvs.iter().for_each(|kv| text.data(&kv.value))).print();
    }
    response.print(printer)
}

async fn put(args: &Args) -> Result<()> {
    let request = put_request(args)?;
    let (client, printer) = connect(args).await?;
    client.call(&request).await?.print(printer)
}

async fn del(args: &Args) -> Result<()> {
    let request = delete_request(args)?;
    let (client, printer) = connect(args).await?;
    client.call(&request).await?.print(printer)
}

pub fn range_request(args: &Args) -> Result<RangeRequest> {
    let (key, range_end) = range(args)?;
    args.exclusive("keys-only", "count-only")?;
    let bad = |text: String, advice| Err(Error::new(BAD_VALUE, text).advise(advice));
    let target = match args.text("sort-by").to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "VALUE" => SortTarget::Value,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VERSION" => SortTarget::Version,
        _ => {
            return bad(
                format!("bad sort target {}", args.text("sort-by")),
                "use KEY, VALUE, CREATE, MODIFY or VERSION",
            );
        }
    };
    let order = match args.text("order").to_uppercase().as_str() {
        "" => SortOrder::None,
        // Send no sort order. Keys come in ascending order anyway, and without a sort order a member can stop reading
        // at the limit.
        "ASCEND" if target == SortTarget::Key => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return bad(format!("bad sort order {}", args.text("order")), "use ASCEND or DESCEND"),
    };
    let (min_create_revision, max_create_revision) = bounds(args, "Create")?;
    let (min_mod_revision, max_mod_revision) = bounds(args, "Mod")?;
    Ok(RangeRequest {
        key,
        range_end,
        limit: args.number("limit"),
        revision: args.number("rev").max(0),
        sort_order: order.into(),
        sort_target: target.into(),
        serializable: is_serializable(args)?,
        keys_only: args.switch("keys-only"),
        count_only: args.switch("count-only"),
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

/// Reads the flags `--min-KIND-rev` and `--max-KIND-rev`. 0 means no bound.
fn bounds(args: &Args, kind: &str) -> Result<(i64, i64)> {
    let [min, max] = ["min", "max"].map(|bound| args.number(&format!("{bound}-{}-rev", kind.to_lowercase())).max(0));
    if max > 0 && min > max {
        return Err(Error::new(BAD_VALUE, format!("getMin{kind}Rev(={min}) > getMax{kind}Rev(={max})")));
    }
    Ok((min, max))
}

pub fn is_serializable(args: &Args) -> Result<bool> {
    match args.text("consistency").as_str() {
        "l" => Ok(false),
        "s" => Ok(true),
        other => Err(Error::new(BAD_VALUE, format!("unknown consistency flag {other:?}")).advise(CONSISTENCY.help)),
    }
}

pub fn put_request(args: &Args) -> Result<PutRequest> {
    let ignore_value = args.switch("ignore-value");
    let wrong = || Error::bad_arguments(PUT_LACKS_VALUE);
    let value = match &args.words[..] {
        [] => return Err(wrong()),
        [_] if ignore_value => Bytes::new(),
        _ if ignore_value => {
            return Err(Error::bad_arguments("put command needs only 1 argument when 'ignore-value' is set"));
        }
        [_] => {
            let mut input = Vec::new();
            std::io::stdin().read_to_end(&mut input).ok().filter(|bytes| *bytes > 0).ok_or_else(wrong)?;
            input.into()
        }
        [_, value] => value.clone(),
        [_, value, ..] => {
            warn(format_args!(
                "{}: the arguments after the value are ignored; quote a value that has spaces",
                args.program
            ));
            value.clone()
        }
    };
    let lease = go::parse_int(&args.text("lease"), 16);
    let lease = lease.map_err(|why| Error::bad_arguments(format!("bad lease ID ({why}), expecting ID in Hex")))?;
    let key = args.words[0].clone();
    Ok(PutRequest {
        key,
        value,
        lease,
        prev_kv: args.switch("prev-kv"),
        ignore_value,
        ignore_lease: args.switch("ignore-lease"),
    })
}

pub fn delete_request(args: &Args) -> Result<DeleteRangeRequest> {
    if args.words.len() > 2 {
        return Err(no_key(args));
    }
    let (key, range_end) = range(args)?;
    if args.words.len() == 2 && !args.switch("range") {
        warn(format_args!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to cancel. \
             You can provide `--range` flag to avoid the delay.",
            go::quote(&key),
            go::quote(&range_end)
        ));
        std::thread::sleep(TIME_TO_CANCEL);
    }
    Ok(DeleteRangeRequest { key, range_end, prev_kv: args.switch("prev-kv") })
}

fn no_key(args: &Args) -> Error {
    let name = args.command().name;
    Error::bad_arguments(format!("{name} command needs one argument as key and an optional argument as range_end"))
}

/// Returns the `(key, range_end)` that the command line selects.
fn range(args: &Args) -> Result<(Bytes, Bytes)> {
    let key = args.words.first().ok_or_else(|| no_key(args))?;
    args.exclusive("prefix", "from-key")?;
    match (args.words.get(1), args.switch("prefix"), args.switch("from-key")) {
        (end, false, false) => Ok((key.clone(), end.cloned().unwrap_or_default())),
        (None, true, _) => Ok(with_prefix(key)),
        (None, _, true) => Ok(from_key(key)),
        (Some(_), ..) => Err(Error::bad_arguments(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        )),
    }
}

/// The range of all keys that begin with these bytes.
pub fn with_prefix(prefix: &Bytes) -> (Bytes, Bytes) {
    match prefix.iter().rposition(|byte| *byte < 0xff) {
        Some(last) => (prefix.clone(), [&prefix[..last], &[prefix[last] + 1]].concat().into()),
        None => from_key(prefix),
    }
}

pub fn from_key(key: &Bytes) -> (Bytes, Bytes) {
    (if key.is_empty() { ZERO } else { key.clone() }, ZERO)
}

impl Printed for RangeResponse {
    fn simple(&self, text: &mut Text) {
        self.kvs.iter().for_each(|kv| key_and_value(text, kv));
    }

    fn fields(&self, text: &mut Text) {
        self.kvs.iter().for_each(|kv| key_fields(text, "", kv));
        text.field("More", self.more);
        text.field("Count", self.count);
    }
}

impl Printed for PutResponse {
    fn simple(&self, text: &mut Text) {
        text.line("OK");
        self.prev_kv.iter().for_each(|kv| key_and_value(text, kv));
    }

    fn fields(&self, text: &mut Text) {
        self.prev_kv.iter().for_each(|kv| key_fields(text, "Prev", kv));
    }
}

impl Printed for DeleteRangeResponse {
    fn simple(&self, text: &mut Text) {
        text.line(self.deleted);
        self.prev_kvs.iter().for_each(|kv| key_and_value(text, kv));
    }

    fn fields(&self, text: &mut Text) {
        text.field("Deleted", self.deleted);
        self.prev_kvs.iter().for_each(|kv| key_fields(text, "Prev", kv));
    }
}
