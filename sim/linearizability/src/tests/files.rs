//! Tests of reading whole files: what each format allows, errors, and damaged files.
use std::io::Write;

use flate2::{Compression, write::GzEncoder};
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};

use super::*;

/// Parses a history, and describes each operation in one line.
fn operations(text: &str) -> String {
    let (_, history) = jepsen::history(&events(text)).unwrap();
    described(&history).iter().map(|operation| format!("{operation}\n")).collect()
}

#[test]
fn each_phase_ends_an_operation() {
    #[track_caller]
    fn check(call: &str, end: &str, history: &str) {
        let lines = |before: &str| format!("{before}7\t:invoke\t{call}\n\n{before}7\t{end}\n");
        assert_eq!(operations(&lines("")).trim_end(), history);
        assert_eq!(operations(&lines("INFO  jepsen.util - ")).trim_end(), history);
        let logback = "2026-12-24 09:00:00,123{GMT}\tINFO\t[jepsen worker 7] jepsen.util: ";
        assert_eq!(operations(&lines(logback)).trim_end(), history);
    }
    let (read, write, cas) = (":read\tnil", ":write\t4", ":cas\t[1 2]");
    check(read, ":ok\t:read\tnil", "client 7: read -> nil (events 1 to 3)");
    check(read, ":ok\t:read\t-4", "client 7: read -> -4 (events 1 to 3)");
    check(read, ":fail\t:read\t:timed-out", "");
    check(read, ":info\t:read\t:timed-out", "client 7: read -> unknown (event 1, no return)");
    check(write, ":ok\t:write\t4", "client 7: write 4 (events 1 to 3)");
    check(write, ":fail\t:write\t4", "");
    check(write, ":info\t:write\t:timed-out", "client 7: write 4 (event 1, no return)");
    check(cas, ":ok\t:cas\t[1 2]", "client 7: cas 1 to 2 -> swapped (events 1 to 3)");
    check(cas, ":fail\t:cas\t[1 2]", "");
    check(cas, ":fail\t:cas\t:timed-out", "");
    check(cas, ":info\t:cas\t:timed-out", "client 7: cas 1 to 2 -> unknown (event 1, no return)");
}

#[test]
fn records_are_read_however_they_are_written() {
    const WRITTEN: &str = "client 0: write 1 (events 1 to 2)\n";
    let records = [
        "{:process 0, :type :invoke, :f :write, :value 1}\n{:process 0, :type :ok, :f :write, :value 1}",
        "{:value 1 :f :write :index 0 :type :invoke :time 12 :process 0}\r\n\
         {:time 13 :process 0 :type :ok :f :write :value 1 :index 1}\r\n",
        "[{:process 0, :type :invoke, :f :write, :value 1} {:process 0, :type :ok, :f :write, :value 1}]",
        "({:process 0, :type :invoke, :f :write, :value 1}\n ; a comment with ]\n\
         #_{:process 9} {:process 0N, :type :ok, :f :write, :value +1})",
        "#jepsen.history.Op{:index 0, :time -1, :type :invoke, :process 0, :f :write, :value 1}\n\
         #jepsen.history.Op {:index 1, :time -1, :type :ok, :process 0, :f :write, :value 1, :node \"n]1\"}",
        "#:jepsen{:process 0, :type :invoke, :f :write, :value 1}\n\
         {:op/process 0, :op/type :ok, :op/f :register/write, :op/value 1, :op/error #inst \"2026-12-24\"}",
    ];
    for text in records {
        let shown = operations(text).replace("events 1 to 3", "events 1 to 2");
        assert_eq!(shown, WRITTEN, "{text}");
    }
}

#[test]
fn events_of_no_client_are_left_out() {
    let text = "{:process :nemesis, :type :info, :f :start, :value \"Cut off {:n1 #{:n2}}\"}\n\
                {:process 3, :type :info, :f :log, :value nil}\n\
                {:process 0, :type :invoke, :f :read, :value nil}\n\
                {:process :nemesis, :type :info, :f :stop}\n\
                {:process 0, :type :ok, :f :read, :value nil, :error [:a \\] #error {:via []}]}";
    assert_eq!(operations(text), "client 0: read -> nil (events 3 to 5)\n");
    let text = ":nemesis\t:info\t:start\tnil\n0\t:invoke\t:read\tnil\n0\t:info\t:read\tnil\tjava.lang.Error: no\n  \
                at a line\n:nemesis\t:info\t:stop\t#object[X]\n";
    assert_eq!(operations(text), "client 0: read -> unknown (event 2, no return)\n");
}

#[test]
fn a_process_that_calls_again_after_an_unknown_outcome_is_a_new_one() {
    let text = "0 :invoke :write 1\n0 :info :write 1\n0 :invoke :write 2\n0 :ok :write 2\n";
    assert_eq!(operations(text), "client 0: write 1 (event 1, no return)\nclient 0: write 2 (events 3 to 4)\n");
}

#[test]
fn pairs_with_keys_and_versions_are_taken_apart() {
    #[track_caller]
    fn check(read: &str, cas: &str, history: [&str; 2]) {
        let lines = format!("0 :invoke {read}\n1 :invoke {cas}\n");
        assert_eq!(operations(&lines), format!("client 0: {}\nclient 1: {}\n", history[0], history[1]));
    }
    let [read, cas] = ["read -> unknown (event 1, no return)", "cas 1 to 2 -> unknown (event 2, no return)"];
    check(":read nil", ":cas [1 2]", [read, cas]);
    check(":read [nil nil]", ":cas [nil [1 2]]", [read, cas]);
    let keyed = [&format!("key \"a\": {read}")[..], &format!("key \"a\": {cas}")];
    check(":read [\"a\" nil]", ":cas [\"a\" [1 2]]", keyed);
    check(":read #jepsen.independent.Tuple [\"a\" nil]", ":cas [\"\\u0061\" [1N 2]]", keyed);
    check(":read [\"a\" [nil nil]]", ":cas [\"a\" [nil [1 2]]]", keyed);
    // Without a read, the compare-and-set reveals that the values are wrapped in pairs with their keys.
    assert_eq!(
        operations("0 :invoke :write [7 1]\n0 :ok :write [7 1]\n1 :invoke :cas [7 [1 2]]\n1 :ok :cas [7 [1 2]]\n"),
        "client 0: key 7: write 1 (events 1 to 2)\nclient 1: key 7: cas 1 to 2 -> swapped (events 3 to 4)\n"
    );
    let versions =
        "0 :invoke :write [7 [nil 1]]\n0 :ok :write [7 [3 1]]\n0 :invoke :read [7 [nil nil]]\n0 :ok :read [7 [3 1]]\n";
    assert_eq!(
        operations(versions),
        "client 0: key 7: write 1 (version 3) (events 1 to 2)\nclient 0: key 7: read -> 1 (version 3) (events 3 to 4)\n"
    );
}

fn verdict(text: &str, initial: Option<&str>) -> &'static str {
    name(&check_text("h", text, initial, Some(SMALL)).unwrap().1)
}

#[test]
fn a_history_with_versions_may_lack_reads_or_have_results_in_its_calls() {
    let write = "0 :invoke :write [7 [nil 3]]\n0 :ok :write [7 [1 3]]\n";
    assert_eq!(verdict(write, None), "linearizable");
    let with_read = |value| format!("{write}0 :invoke :read [7 [1 {value}]]\n0 :ok :read [7 [1 {value}]]\n");
    assert_eq!(verdict(&with_read(3), None), "linearizable");
    assert_eq!(verdict(&with_read(4), None), "violation");
}

#[test]
fn a_failed_compare_and_set_says_nothing_about_the_value() {
    let history = "0 :invoke :write 1\n0 :ok :write 1\n0 :invoke :cas [1 2]\n0 :fail :cas [1 2]\n0 :invoke :read nil\n";
    assert_eq!(verdict(&format!("{history}0 :ok :read 1\n"), None), "linearizable");
    assert_eq!(verdict(&format!("{history}0 :ok :read 2\n"), None), "violation");
    let calls = r#"{"client":0,"call":1,"op":"cas","key":"a","from":null,"to":"b"}"#;
    // Unlike Jepsen's `:fail`, JSON lines can say that a compare-and-set has found a different value.
    assert_eq!(verdict(&format!("{calls}\n{{\"return\":1,\"outcome\":\"fail\"}}"), None), "undecided");
    assert_eq!(verdict(&format!("{calls}\n{{\"return\":1,\"outcome\":\"ok\",\"swapped\":false}}"), None), "violation");
}

#[test]
fn each_key_is_a_register_of_its_own() {
    let history = "0 :invoke :write [7 1]\n0 :ok :write [7 1]\n0 :invoke :read [8 nil]\n0 :ok :read [8 nil]\n";
    assert_eq!(verdict(history, None), "linearizable");
    assert_eq!(verdict(&history.replace('8', "7"), None), "violation");
}

#[test]
fn the_initial_value_is_written_as_in_the_file() {
    let read = "0 :invoke :read nil\n0 :ok :read 0\n";
    assert_eq!(
        [None, Some("0"), Some("\"0\"")].map(|initial| verdict(read, initial)),
        ["violation", "linearizable", "violation"]
    );
    let get = "{:process 0, :type :invoke, :f :get, :key \"a\", :value nil}\n\
               {:process 0, :type :ok, :f :get, :key \"a\", :value \"0\"}";
    assert_eq!([None, Some("0")].map(|initial| verdict(get, initial)), ["violation", "linearizable"]);
    let get =
        "{\"client\":1,\"call\":1,\"op\":\"get\",\"key\":\"a\"}\n{\"return\":1,\"outcome\":\"ok\",\"value\":\"0\"}";
    assert_eq!([None, Some("0")].map(|initial| verdict(get, initial)), ["violation", "linearizable"]);
}

#[test]
fn porcupine_phases_end_operations() {
    let text = r#"
{:process 0, :type :invoke, :f :append, :key "7", :value "a \"b\" }"}
{:process 1, :type :invoke, :f :get, :key "7", :value nil}
{:process 0, :type :ok, :f :append, :key "7", :value "a \"b\" }"}
{:process 1, :type :ok, :f :get, :key "7", :value ""}
{:process 1, :type :invoke, :f :put, :key "7", :value "c"}
{:process 0, :type :invoke, :f :put, :key "8", :value "d"}
{:process 0, :type :fail, :f :put, :key "8", :value "d"}
{:process 1, :type :info, :f :put, :key "7", :value "c"}
"#;
    let history = r#"
client 0: append 7 "a \"b\" }" (events 2 to 4)
client 1: get 7 -> "" (events 3 to 5)
client 1: put 7 "c" (event 6, no return)"#;
    assert_eq!(described(&porcupine::history(&events(text)).unwrap()).join("\n"), history.trim_start());
}

#[test]
fn encodings_are_recognised() {
    let text = "0 :invoke :write \"é😀\"\n";
    let utf16 =
        |unit: fn(u16) -> [u8; 2]| "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(unit).collect();
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    gzip.write_all(text.as_bytes()).unwrap();
    let gzip = gzip.finish().unwrap();
    let cut = gzip[..gzip.len() - 9].to_vec();
    let files = [text.into(), format!("\u{feff}{text}").into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), gzip];
    for bytes in files {
        assert_eq!(decode("h", bytes).as_deref(), Ok(text));
    }
    #[track_caller]
    fn check(bytes: &[u8], message: &str) {
        let error = decode("h", bytes.into()).unwrap_err().to_string();
        assert!(error.starts_with(message), "{error}");
    }
    check(b"\xff\xfe\x00", "h:1: expected only whole characters");
    check(b"JEPSEN\x00", "h:1: expected a text instead of Jepsen's own format, such as the file history.edn");
    check(&cut, "h:1: expected a whole file of gzip");
}

#[test]
fn errors_have_file_line_and_expectation() {
    #[track_caller]
    fn check(text: &str, message: &str) {
        let error = check_text("h.log", text, None, None).unwrap_err().to_string();
        assert!(error.starts_with(&format!("h.log:{message}")), "{error}");
    }
    check("\nhello", "2: expected a history");
    check("INFO  jepsen.core - hello", "1: expected a history");
    check("[{\"client\":1}]", "1: expected a JSON object on each line");
    check("{:process 0, :type :ok}", "1: expected a field `:f`");
    check("{:process 0, :type}", "1: expected a value after each key");
    check("{:process 0, :type :ok", "1: expected `}`");
    check("[{:process :n}\n{:process 0, :type :ok]", "2: expected `}`, found `]`");
    check("{:process :n}\n]", "2: expected no closing bracket");
    check("{:process :n}\n4", "2: expected `{:process 0, :type :invoke, :f :read}`, found `4`");
    check("{:process :n}\n\n{:process 0, :f \"read}", "3: expected a quotation mark");
    check("{:process :n, :index 3}\n{:process :n, :index 2}", "2: expected the records in the order");
    check(&format!("{{:process :n}}\n{}", "[".repeat(1_000_000)), "2: expected at most 100 brackets");
    check(&format!("{{:process 0 {}", "#a ".repeat(1_000_000)), "1: expected `}`");
    let put = r#"{:process 0, :type :invoke, :f :put, :key "7", :value nil}"#;
    check(put, "1: expected a text in quotation marks, found `nil`");
    check(&put.replace(":put", ":got"), "1: expected the function :get");
    check(&put.replace("nil", r#""\x""#), "1: expected only escapes that EDN has");
    check(&put.replace("nil", r#""\ud800""#), "1: expected only whole characters");

    let (call, lost) = ("0 :invoke :write 4", "0 :ok :write 4");
    let lines = |lines: &[&str], message| check(&lines.join("\n"), message);
    lines(&["x :invoke :read nil"], "1: expected a process, which is a keyword, a text in quotation marks or a number");
    lines(
        &["18446744073709551616 :invoke :read nil"],
        "1: expected a process, which is a keyword, a text in quotation marks or a number from 0 to 2^64 - 1, \
         instead of `18446744073709551616`",
    );
    lines(&["0 :invoke :cas 4 5"], "1: expected a pair");
    lines(&["0 :invoke :transfer 4"], "1: expected the function :read, :write or :cas");
    lines(&[call, call], "2: expected no call with the id 0");
    lines(&[call, lost, lost], "3: expected an open call with the id 0");
    lines(&[call, "0 :ok :write 5"], "2: expected a return of `write 4`");
    lines(&[call, "0 :ok :read 4"], "2: expected a return of `write 4`");
    lines(&[call, "0 :done :write 4"], "2: expected a process, a phase");
    lines(&["# a log", call, "0 :done :write 4"], "3: expected a process, a phase");
    lines(&[call, "0\t:fail\t:write\t4\ttimeout", "1 :okk :read 4"], "3: expected a process, a phase");
    lines(&["0 :invoke :read nil", "0 :ok :read"], "2: expected a value after the function");
    lines(&["0 :invoke :read [7 nil]", "1 :invoke :read nil"], "2: expected a pair `[key value]`");
}

/// Reading a damaged file must quickly give either a verdict or an error.
#[test]
fn no_damage_makes_the_reader_panic() {
    const FILES: [&str; 5] = [
        "{:process 0, :type :invoke, :f :cas, :value [7 [1 \"\\u0061\"]], :error #a \\] ; c\n}\n\
         {:process 0, :type :ok, :f :cas, :value [7 [1 \"a\"]]}\n",
        "[{:index 0 :process 0, :type :invoke, :f :read, :value [nil nil]}\n\
         {:index 1 :process 0, :type :ok, :f :read, :value [2 #{1 {:a (b)}}]}]",
        "0\t:invoke\t:write\t1\n1\t:invoke\t:read\tnil\n0\t:info\t:write\t1\t:timeout\n1\t:ok\t:read\t1\n",
        "{:process 0, :type :invoke, :f :put, :key \"7\", :value \"é\"}\n\
         {:process 0, :type :fail, :f :put, :key \"7\"}\n",
        "{\"client\":1,\"call\":1,\"op\":\"get\",\"key\":\"a\"}\n{\"return\":1,\"outcome\":\"ok\",\"value\":null}\n",
    ];
    const PIECES: &[u8] = b"{}[]()#_:\"\\;,^ \n\t0N-\xc3\xff";
    let mut random = ChaCha8Rng::seed_from_u64(7);
    let mut below = |end: usize| random.next_u64() as usize % end;
    let mut read = 0;
    for round in 0..20_000 {
        let mut bytes = FILES[round % FILES.len()].as_bytes().to_vec();
        for _ in 0..=below(3) {
            let at = below(bytes.len());
            let piece = PIECES[below(PIECES.len())];
            match below(4) {
                0 => bytes[at] = piece,
                1 => bytes.insert(at, piece),
                2 => drop(bytes.remove(at)),
                _ => bytes.extend_from_within(at..),
            }
        }
        read += usize::from(decode("h", bytes).and_then(|text| check_text("h", &text, None, Some(SMALL))).is_ok());
    }
    assert!((1_000..19_000).contains(&read), "{read} files were read");
}
