//! `txn`: reads a transaction from standard input. etcd's command is in `etcdctl/ctlv3/command/txn_command.go`.
use detcd_node::proto::etcdserverpb::{
    Compare, RequestOp, TxnRequest, TxnResponse,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
    response_op::Response as Part,
};

use super::{kv, kv::Printed};
use crate::{
    command::{Args, Command, command, group, switch},
    ctl::{answers::header, calls::Response, client::connect, lines, lines::Lines, runtime::block_on},
    error::{BAD_INPUT, Error, Result, warn},
    go,
    output::{Text, say},
};

const COMPARES: &str =
    r#"a compare looks like mod("key") > "0"; the others are create, version, value and lease, with =, !=, < or >"#;

pub const TXN: Command = command(
    "txn",
    "",
    r#"run requests at once, depending on compares

Standard input has three parts, and an empty line ends each: the compares, the requests if all of them hold, and those if not.

  mod("key") > "0"

  put key "it existed"

  put key "it is new"
  get other --prefix

The other compares are create, version, value and lease, with =, !=, < or >. The requests are get, put and del.
The id of a lease is hexadecimal. If a compare does not hold, the answer is FAILURE, and the exit code still 0."#,
    |args| block_on(txn(args)),
)
.with(&[switch("interactive", "ask for each part").letter(b'i')]);

static REQUESTS: Command = group("txn", "", &[kv::GET, kv::PUT, kv::DEL]);

async fn txn(args: &Args) -> Result<()> {
    let [] = args.texts("txn command does not accept argument")?;
    let (client, printer) = connect(args).await?;
    let mut input = Lines::new();
    let request = TxnRequest {
        compare: part(args, &mut input, "compares:", compare)?,
        success: part(args, &mut input, "success requests (get, put, del):", request)?,
        failure: part(args, &mut input, "failure requests (get, put, del):", request)?,
    };
    if input.has_more() {
        warn(format_args!("{}: the text after the third empty line is ignored", args.program));
    }
    // Reconnect, because the connection that was opened for the log-in may have been closed while the user was typing.
    client.disconnect();
    client.call(&request).await?.print(printer)
}

fn part<T>(args: &Args, input: &mut Lines, prompt: &str, parse: fn(&[u8]) -> Result<T>) -> Result<Vec<T>> {
    if args.switch("interactive") {
        say(prompt)?;
    }
    let mut items = Vec::new();
    loop {
        match input
            .read()
            .map_err(|error| error.advise("nothing was done; an empty line must end each of the three parts"))?
        {
            line if line.is_empty() => return Ok(items),
            line => items.push(parse(&line)?),
        }
    }
}

fn request(line: &[u8]) -> Result<RequestOp> {
    let words = lines::words(line)?;
    let invalid = |what: &str| {
        let advice = "a request is get, put or del with a key; an empty line comes before the requests";
        Error::new(BAD_INPUT, format!("invalid txn {what}: {}", String::from_utf8_lossy(line))).advise(advice)
    };
    if words.len() < 2 {
        return Err(invalid("compare request"));
    }
    let args = Args::parse(&REQUESTS, "etcdctl", &words).map_err(|error| invalid("request").advise(error.text))?;
    let request = match args.command().name {
        "get" => Request::RequestRange(kv::range_request(&args)?),
        // The value cannot be read from standard input, because the transaction itself is read from there.
        "put" if args.words.len() < 2 && !args.switch("ignore-value") => {
            return Err(Error::bad_arguments(kv::PUT_LACKS_VALUE).advise(r#"put needs a value; an empty one is """#));
        }
        "put" => Request::RequestPut(kv::put_request(&args)?),
        "del" => Request::RequestDeleteRange(kv::delete_request(&args)?),
        _ => return Err(invalid("request")),
    };
    Ok(RequestOp { request: Some(request) })
}

fn compare(line: &[u8]) -> Result<Compare> {
    let shown = String::from_utf8_lossy(line);
    let error = |text: String| Error::new(BAD_INPUT, text).advise(COMPARES);
    let malformed = || error(format!("malformed comparison: {shown}"));
    let (name, rest) = line.split_at(line.iter().position(|byte| *byte == b'(').ok_or_else(malformed)?);
    let (key, rest) = go::unquote(rest[1..].trim_ascii_start()).ok_or_else(malformed)?;
    let rest = rest.strip_prefix(b")").ok_or_else(malformed)?;
    let (operator, rest) = rest.split_at(rest.iter().position(|byte| b"\"`".contains(byte)).ok_or_else(malformed)?);
    let (value, _) = go::unquote(rest).ok_or_else(malformed)?;
    let result = match operator.trim_ascii() {
        b"=" => CompareResult::Equal,
        b"!=" => CompareResult::NotEqual,
        b"<" => CompareResult::Less,
        b">" => CompareResult::Greater,
        _ => return Err(malformed()),
    };
    let number = |radix| {
        go::parse_int(&String::from_utf8_lossy(&value), radix)
            .map_err(|_| error(format!("invalid txn compare request: {shown}")))
    };
    let (target, operand) = match &*String::from_utf8_lossy(name) {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(10)?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(16)?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        other => return Err(error(format!("malformed comparison: {shown} (unknown target {other})"))),
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(operand),
        ..Compare::default()
    })
}

impl Printed for TxnResponse {
    fn simple(&self, text: &mut Text) {
        text.line(if self.succeeded { "SUCCESS" } else { "FAILURE" });
        for part in self.responses.iter().flat_map(|part| &part.response) {
            text.line("");
            match part {
                Part::ResponseRange(part) => part.simple(text),
                Part::ResponsePut(part) => part.simple(text),
                Part::ResponseDeleteRange(part) => part.simple(text),
                Part::ResponseTxn(part) => part.simple(text),
            }
        }
    }

    fn fields(&self, text: &mut Text) {
        fn with_header(part: &impl Printed, text: &mut Text) {
            header(text, Response::header(part));
            part.fields(text);
        }
        text.field("Succeeded", self.succeeded);
        for part in self.responses.iter().flat_map(|part| &part.response) {
            match part {
                Part::ResponseRange(part) => with_header(part, text),
                Part::ResponsePut(part) => with_header(part, text),
                Part::ResponseDeleteRange(part) => with_header(part, text),
                Part::ResponseTxn(part) => with_header(part, text),
            }
        }
    }
}
