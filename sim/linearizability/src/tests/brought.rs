//! Tests files that other tools write: Jepsen's records in JSON, histories of locks, logs with bytes that are not
//! UTF-8, and unsupported formats.
use serde_json::{Value as Json, json};

use super::*;

/// Checks a file with this content, and returns the name of the verdict or the error message.
fn outcome(bytes: impl AsRef<[u8]>) -> String {
    let checked = decode("h", bytes.as_ref().to_vec()).and_then(|text| check_text("h", &text, None, None));
    checked.map_or_else(|error| error.to_string(), |(_, verdict)| name(&verdict).to_owned())
}

#[track_caller]
fn check(bytes: impl AsRef<[u8]>, expected: &str) {
    let outcome = outcome(bytes);
    assert!(outcome.contains(expected), "{outcome}");
}

/// Converts a Jepsen log of an etcd test into JSON records, in the format that elle-cli accepts.
fn records(log: &str) -> Vec<Json> {
    let record = |line: &str| {
        let words: Vec<_> = line.split_once(" - ")?.1.split_whitespace().collect();
        let value: Json = serde_json::from_str(&words[3..].join(",")).unwrap_or_default();
        let process: u64 = words[0].parse().ok()?;
        Some(json!({ "process": process, "type": words[1][1..], "f": words[2][1..], "value": value }))
    };
    let nemesis = json!({ "process": "nemesis", "type": "info", "f": "cut off", "value": { "n1": ["n2: null"] } });
    [nemesis].into_iter().chain(log.lines().filter_map(record)).collect()
}

#[test]
fn records_in_json_have_the_verdict_of_the_log() {
    for (file, expected) in fixture("jepsen-etcd/expected.tsv").lines().map(|line| line.split_once('\t').unwrap()) {
        let records = records(&fixture(&format!("jepsen-etcd/{file}")));
        let lines: String = records.iter().map(|record| format!("{record}\r\n")).collect();
        let array = Json::from(records);
        assert_eq!([lines, format!("{array}"), format!("{array:#}")].map(outcome), [expected; 3], "{file}");
    }
}

#[test]
fn values_in_json_are_told_apart_as_in_edn() {
    let history = |written: &str, read: &str| {
        let events =
            [("invoke", "write", written), ("ok", "write", written), ("invoke", "read", "null"), ("ok", "read", read)];
        let record = |(phase, function, value)| {
            format!(r#"{{"process":"a","type":"{phase}","f":":{function}","value":{value}}}"#)
        };
        format!("[{}]", events.map(record).join(",\n"))
    };
    check(history(r#"{"a":null,"b":"\u0063"}"#, r#"{"b":"c", "a":null}"#), "linearizable");
    for (written, read) in [("1", r#""1""#), (r#""null""#, "null"), ("100000000000000000001", "100000000000000000002")]
    {
        check(history(written, read), "violation");
    }
    let whole = history("1", "1");
    check(&whole[..whole.len() - 1], "h:4: expected `]` at the end");
    check(whole.replace(r#""ok","f":":read""#, r#""done","f":"read""#), r#"found `{"process":"a","type":"done""#);
    check(whole.replace(r#""value":null"#, r#""value":nil"#), "h:3: expected a JSON object (expected ident)");
}

#[test]
fn a_lock_is_held_by_one_client_at_a_time() {
    let events = |events: &[(u8, &str, &str, &str)]| -> String {
        let both = |(process, end, function, value): &(u8, &str, &str, &str)| {
            ["invoke", end].map(|phase| format!("{{:process {process}, :type :{phase}, :f :{function}{value}}}\n"))
        };
        events.iter().flat_map(both).collect()
    };
    let between = |end| events(&[(0, "ok", "acquire", ""), (0, end, "release", ""), (1, "ok", "acquire", "")]);
    assert_eq!(["ok", "info", "fail"].map(between).map(outcome), ["linearizable", "linearizable", "violation"]);
    check(events(&[(0, "ok", "release", "")]), "violation");
    check(events(&[(0, "fail", "acquire", "")]), "undecided");
    let two = |first, second| events(&[(0, "ok", "acquire", first), (1, "ok", "acquire", second)]);
    check(two(" :value [1 nil]", " :value [2 nil]"), "linearizable");
    check(two(" :value [1 nil]", " :value [1 nil]"), "violation");
    check(two(" :key \"a\"", " :key \"b\""), "linearizable");
    check(two(" :value \"a\"", " :value \"b\""), "h:3: expected the same value in all calls");
    check(events(&[(0, "ok", "acquire", ""), (0, "ok", "read", "")]), "h:3: expected the function :acquire or");
    check("0\t:invoke\t:acquire\tnil\n0\t:ok\t:acquire\t17\n1 :invoke :acquire\n1 :ok :acquire\n", "violation");
}

#[test]
fn foreign_bytes_matter_only_in_what_is_checked() {
    let with_byte = |text: &str| text.bytes().map(|byte| if byte == b'~' { 0xd5 } else { byte }).collect::<Vec<_>>();
    let log = "WARN ~ java.io.IOException: ~~\r\nINFO util - 0\t:invoke\t:write\t1\r\n\tat ~\r\n\
               INFO util - 0\t:info\t:write\t1\t~\r\nINFO util - 1\t:invoke\t:read\tnil\r\n\
               INFO util - 1\t:ok\t:read\t1\r\n";
    check(with_byte(log), "linearizable");
    check(with_byte(&log.replace(":read\t1", ":read\t2")), "violation");
    check(with_byte(&log.replace(":read\t1", ":read\t\"~\"")), "h:6: expected UTF-8 instead of the byte 0xd5");
    let records = "{:process 0, :type :invoke, :f :read}\n{:process 0, :type :ok, :f :read, :node \"~\"}";
    check(with_byte(records), "linearizable");
    check(with_byte(&records.replace(":node", ":value")), "h:2: expected UTF-8 instead");
    let line = r#"{"client":1,"call":1,"return":2,"op":"get","key":"a","outcome":"ok","node":"~"}"#;
    check(with_byte(line), "linearizable");
    check(with_byte(&line.replace("node", "value")), "h:1: expected UTF-8 instead");
}

#[test]
fn a_format_that_is_not_read_is_named() {
    check(r#"[{"process":0,"type":"invoke","f":"txn","value":[["w",1,2]]}]"#, "on registers or logs are not read");
    check("{:process 0, :type :invoke, :value [[:w 1 2]]}", "on registers or logs are not read");
    check("0 :invoke :transfer 1", "histories of counters, banks and the like are not read");
    check("{:stats {:count 9}, :valid? true}", "the results of Jepsen's checkers are not read");
    check(r#"{"src":"c1","dest":"n1","body":{"type":"read"}}"#, "Maelstrom's messages are not read");
    check(r#"{"Request":{"Key":"a"},"Responses":null}"#, "not a watch.json");
    check(r#"[{"ClientId":0,"Input":{"Op":1},"Call":1,"Output":1,"Return":2}]"#, "other models of Porcupine are not");
    check(r#"[{"thread":0,"action":"read"}]"#, "JSON of other forms is not read");
    check("<!doctype html>", "instead of a web page");
    check([&[0; 257][..], b"ustar"].concat(), "instead of an archive of tar");
    check("client,op,key\n1,get,a", "other formats are not read");
}
