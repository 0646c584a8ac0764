//! Fuzzes the simulator's own files: scenarios and histories.
use std::{io::Write, sync::LazyLock};

use detcd_linearizability::{Budget, Options, Order};
use detcd_sim_core::{
    scenario,
    scenario::{Scenario, built_in},
};
use flate2::{Compression, write::GzEncoder};

use super::{Reader, mutate, nested};

pub static SCENARIO: Reader = Reader {
    name: "scenario",
    samples: LazyLock::new(|| built_in::ALL.iter().map(|(_, text)| text.as_bytes().to_vec()).collect()),
    damage: mutate::bytes,
    // The error is formatted, too, because that may panic.
    read: |input| Scenario::parse("fuzz", &String::from_utf8_lossy(input)).map_err(|error| error.to_string()).is_ok(),
    excesses: || {
        let large = "a = 1\n".repeat(scenario::FILE_BYTES_MAX / 6 + 1).into_bytes();
        vec![nested("a = ", "[", "]", ""), nested("a = ", "{ a = ", "}", ""), nested("", "a.", "", "a = 1"), large]
    },
};

pub static HISTORY: Reader = Reader {
    name: "history",
    samples: LazyLock::new(histories),
    damage: mutate::bytes,
    read: |input| {
        let Ok(text) = detcd_linearizability::decode("fuzz", input.to_vec()) else { return false };
        let check = |order| {
            let options = Options { budget: Some(Budget(1_000)), order, wants_page: true, ..Options::default() };
            let checked = detcd_linearizability::check_file("fuzz", &text, options);
            checked.map(|(_, judgement)| judgement.page("fuzz", "")).is_ok()
        };
        [None, Some(Order::Lines), Some(Order::Time)].map(check).contains(&true)
    },
    excesses: || {
        let second_record = r#"{"process":0,"type":"info","f":"read"} {"value":"#;
        let starts = ["{:process 0, :value ", r#"{"client":1,"value":"#, second_record];
        starts.map(|start| nested(start, "[", "]", "}")).into()
    },
};

const EDN: &str = r#"{:type :invoke, :f :write, :value [1 3], :process 0, :time 5}
#jepsen.history.Op{:type :info, :f :start, :value #{"n1" \a}, :process :nemesis} ; a comment
{:type :invoke, :f :cas, :value [1 [3 4]], :process 1}
{:type :ok, :f :write, :value [1 3], :process 0}
{:type :info, :f :cas, :value [1 [3 4]], :process 1, :error [:timeout "a\"b"]}
{:type :invoke, :f :read, :value [1 nil], :process 0}
{:type :ok, :f :read, :value [1 4], :process 0}
"#;
const LOG: &str = "INFO  jepsen.util - 0\t:invoke\t:read\tnil\nINFO  jepsen.util - 2\t:invoke\t:cas\t[0 4]
INFO  jepsen.util - 0\t:ok\t:read\tnil\nINFO  jepsen.util - 2\t:fail\t:cas\t[0 4]\n";
const PORCUPINE: &str = r#"{:process 0, :type :invoke, :f :append, :key "0", :value "x"}
{:process 1, :type :invoke, :f :get, :key "0", :value nil}
{:process 0, :type :ok, :f :append, :key "0", :value "x"}
{:process 1, :type :ok, :f :get, :key "0", :value "x"}
"#;
const JSON_LINES: &str = r#"{"client":3,"call":17,"op":"put","key":"a","value":"b"}
{"client":4,"call":18,"op":"cas","key":"a","from":"b","to":"c"}
{"return":17,"outcome":"unknown"}
{"return":18,"outcome":"ok","swapped":true}
"#;
const WHOLE_LINES: &str = r#"{"client":"ann","call":1.5,"return":3,"op":"put","key":"a","value":"b","outcome":"ok"}
{"client":"bob","call":3,"return":4e0,"op":"get","key":"a","value":"b","outcome":"ok"}
{"client":"ann","call":5,"return":null,"op":"cas","key":"a","from":"b","to":"c"}
"#;
const WITHOUT_TIMES: &str = r#"{"client":1,"call":1,"op":"append","key":"a","value":"b","outcome":"ok"}
{"client":2,"call":2,"op":"get","key":"a","value":"c","outcome":"ok"}
"#;
const JOINED_LOGS: &str = r#"
{"client":1,"call":"a","op":"put","key":"a","value":"b","time":"2026-01-31T12:00:03.25+01:00"}
{"return":"a","outcome":"ok","time":"2026-01-31 11:00:04Z"}
{"client":2,"call":"a","op":"get","key":"a","ts":"2026-01-31T11:00:01,5Z"}
{"return":"a","outcome":"ok","ts":"2026-01-31T11:00:02Z"}
"#;
const TIMES_THAT_GO_BACK: &str = r#"{:type :invoke, :f :write, :value 1, :process :ann, :time 20}
{:type :invoke, :f :read, :value nil, :process "bob", :time 10}
{:type :ok, :f :write, :value 1, :process :ann, :time 40}
{:type :ok, :f :read, :value 1, :process "bob", :time 30}
"#;

const JSON_RECORDS: &str = r#"[{"process":0,"type":"invoke","f":"write","value":[1,{"a":null}],"index":0},
{"process":"nemesis","type":"info","f":"start","value":"n1: \"cut\""},
{"process":1,"type":"invoke","f":"read","value":[1,null]},{"process":1,"type":"ok","f":"read","value":[1,{"a":null}]}]
"#;
const LOCK: &str = "0 :invoke :acquire [1 nil]\n0 :ok :acquire [1 7]\n0 :invoke :release [1 nil]\n0 :info :release
1 :invoke :acquire [1 nil]\n1 :ok :acquire [1 8]\n";
const ETCD_OPERATIONS: &str = r#"{"ClientId":1,"Call":1,"Return":2,"Output":{"Revision":1},
"Input":{"Type":"leaseGrant","Txn":null,"LeaseGrant":{"LeaseID":7}}}
{"ClientId":1,"Call":3,"Return":4,"Output":{"Error":"late"},"Input":{"Type":"txn","Txn":{"Conditions":[{"Key":"a"}],
"OperationsOnSuccess":[{"Type":"put-operation","Put":{"Key":"a","Value":{"Value":"1"},"LeaseID":7}}]}}}
{"ClientId":2,"Call":5,"Return":6,"Input":{"Type":"range","Range":{"Start":"a","End":"b","Limit":1}},
"Output":{"Revision":2,"Range":{"Count":1,"KVs":[{"Key":"a","Value":{"Value":"1"},"ModRevision":2,"Version":1}]}}}
{"ClientId":2,"Call":7,"Return":8,"Input":{"Type":"compact","Compact":{"Revision":2}},"Output":{"Revision":-1}}
"#;
const TRANSACTIONS: &str = "0 :invoke :txn [[:r 1 nil] [:append 2 1]]
1 :invoke :txn [[:r 2] [:append 1 2] [:append 1 3]]
0 :ok :txn [[:r 1 nil] [:append 2 1]]\n1 :ok :txn [[:r 2 []] [:append 1 2] [:append 1 3]]
2 :invoke :txn [[:append 1 4]]
2 :info :txn\n0 :invoke :txn [[:r 1 nil] [:r 2 nil]]\n0 :ok :txn [[:r 1 [2 3 4]] [:r 2 [1]]]\n";
const TRANSACTION_LINES: &str = r#"{"client":1,"call":1,"return":2,"op":"txn","value":[["append",1,1]],"outcome":"ok"}
{"client":1,"call":3,"return":4,"op":"txn","value":[["append",1,2],["r",1,[1,2]]],"outcome":"ok"}
{"client":2,"call":5,"return":6,"op":"txn","value":[["r",1,[1]],["append",1,3]],"outcome":"ok"}
"#;
const QUEUE: &str = r#"{"client":1,"call":1,"return":2,"op":"enqueue","key":"q","value":1,"outcome":"ok"}
{"client":1,"call":3,"return":4,"op":"enqueue","key":"q","value":2,"outcome":"ok"}
{"client":2,"call":3,"return":5,"op":"dequeue","key":"q","outcome":"unknown"}
{"client":3,"call":6,"return":7,"op":"drain","key":"q","value":[2],"outcome":"ok"}
"#;
const KAFKA: &str = "0 :invoke :assign [1]\n0 :ok :assign [1]\n1 :invoke :send [[:send 1 5] [:send 1 6]]
1 :ok :send [[:send 1 [0 5]] [:send 1 [2 6]]]\n0 :invoke :poll [[:poll]]\n0 :ok :poll [[:poll {1 [[0 5]]}]]
0 :invoke :poll [[:poll]]\n0 :ok :poll [[:poll {1 [[2 6]], 2 []}]]\n";
const LOG_LINES: &str = r#"{"client":1,"call":1,"return":2,"op":"send","value":1,"offset":3,"outcome":"ok"}
{"client":2,"call":3,"return":4,"op":"drain","from":2,"value":[[3,1]],"outcome":"ok"}
"#;

fn histories() -> Vec<Vec<u8>> {
    let utf16 = std::iter::once(0xfeff).chain(LOG.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(PORCUPINE.as_bytes()).expect("a Vec grows");
    let plain = [EDN, LOG, PORCUPINE, JSON_LINES, WHOLE_LINES, WITHOUT_TIMES, JOINED_LOGS, TIMES_THAT_GO_BACK]
        .map(|text| text.as_bytes().to_vec());
    let brought = [JSON_RECORDS, LOCK, ETCD_OPERATIONS, TRANSACTIONS, TRANSACTION_LINES, QUEUE, KAFKA, LOG_LINES]
        .map(|text| text.as_bytes().to_vec());
    let foreign = [b"WARN \xd5\n", LOG.as_bytes()].concat();
    plain.into_iter().chain(brought).chain([foreign, utf16, gzip.finish().expect("a Vec grows")]).collect()
}
