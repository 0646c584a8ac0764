//! Tests with reports in the format of etcd's robustness tests. The reports come from a small reference store that
//! shares no code with the model.
use serde_json::{Value as Json, json};

use super::{
    random::{Random, has_order, with_op},
    *,
};

#[derive(Clone, PartialEq)]
struct Etcd {
    revision: i64,
    compacted: i64,
    /// For each key, its JSON as it appears in an answer, and the id of its lease.
    keys: BTreeMap<String, (Json, i64)>,
    leases: BTreeSet<i64>,
}

const EMPTY: Etcd = Etcd { revision: 1, compacted: -1, keys: BTreeMap::new(), leases: BTreeSet::new() };

fn text(json: &Json) -> String {
    json.as_str().unwrap_or_default().to_owned()
}

fn whole(json: &Json) -> i64 {
    json.as_i64().unwrap_or_default()
}

impl Etcd {
    /// Executes a request, and returns the new state and the request's `Output`. Returns `None` if the request is
    /// refused.
    fn execute(&self, input: &Json) -> Option<(Etcd, Json)> {
        let mut next = self.clone();
        let mut output = json!({ "Error": "" });
        match &*text(&input["Type"]) {
            "range" => output["Range"] = self.range(&input["Range"]),
            "txn" => output["Txn"] = next.txn(&input["Txn"])?,
            "leaseGrant" => drop(next.leases.insert(whole(&input["LeaseGrant"]["LeaseID"]))),
            "leaseRevoke" => {
                let lease = whole(&input["LeaseRevoke"]["LeaseID"]);
                next.leases.remove(&lease);
                next.keys.retain(|_, (_, attached)| *attached != lease);
            }
            _ => {
                let revision = whole(&input["Compact"]["Revision"]);
                if revision <= self.compacted {
                    output["ClientError"] = "mvcc: required revision has been compacted".into();
                } else if revision > self.revision {
                    output["ClientError"] = "mvcc: required revision is a future revision".into();
                } else {
                    next.compacted = revision;
                }
                return Some((next, output));
            }
        }
        next.revision += i64::from(next.keys != self.keys);
        output["Revision"] = next.revision.into();
        Some((next, output))
    }

    fn range(&self, range: &Json) -> Json {
        let [start, end] = [text(&range["Start"]), text(&range["End"])];
        let found = self.keys.iter().filter(|(key, _)| **key == start || (&start..&end).contains(key));
        let found: Vec<_> = found.map(|(_, (found, _))| found).collect();
        let limit = if whole(&range["Limit"]) == 0 { found.len() } else { found.len().min(1) };
        json!({ "KVs": found[..limit], "Count": found.len() })
    }

    fn txn(&mut self, txn: &Json) -> Option<Json> {
        let of_key = |keys: &BTreeMap<_, (Json, _)>, key: &Json, field: &str| {
            keys.get(&text(key)).map_or(0, |(found, _)| whole(&found[field]))
        };
        let fails = txn["Conditions"].as_array().into_iter().flatten().any(|it| match whole(&it["ExpectedVersion"]) {
            0 => of_key(&self.keys, &it["Key"], "ModRevision") != whole(&it["ExpectedRevision"]),
            version => of_key(&self.keys, &it["Key"], "Version") != version,
        });
        let mut results = Vec::new();
        for op in
            txn[if fails { "OperationsOnFailure" } else { "OperationsOnSuccess" }].as_array().into_iter().flatten()
        {
            let put = &op["Put"];
            let lease = whole(&put["LeaseID"]);
            results.push(match &*text(&op["Type"]) {
                "put-operation" if lease != 0 && !self.leases.contains(&lease) => return None,
                "put-operation" => {
                    let version = of_key(&self.keys, &put["Key"], "Version") + 1;
                    let found = json!({
                        "Key": put["Key"], "Value": put["Value"], "ModRevision": self.revision + 1, "Version": version,
                    });
                    self.keys.insert(text(&put["Key"]), (found, lease));
                    json!({ "KVs": null, "Count": 0, "Deleted": 0 })
                }
                "delete-operation" => json!({ "Deleted": self.keys.remove(&text(&op["Delete"]["Key"])).iter().len() }),
                _ => self.range(&op["Range"]),
            });
        }
        Some(json!({ "Failure": fails, "Results": results }))
    }

    /// Returns a random request on one of `keys` keys. Any put in it writes `number` as its value.
    fn draw(&self, random: &mut Random, number: u64, keys: u64) -> Json {
        let [key, other] = [0, 1].map(|more| format!("k{}", (number + more) % keys));
        let put = |key: &str, lease: i64| {
            let put = json!({ "Key": key, "Value": { "Value": number.to_string() }, "LeaseID": lease });
            json!({ "Type": "put-operation", "Put": put })
        };
        let txn = |conditions: Json, success: Json, failure: Json| {
            let txn =
                json!({ "Conditions": conditions, "OperationsOnSuccess": success, "OperationsOnFailure": failure });
            json!({ "Type": "txn", "Txn": txn })
        };
        let get = json!({ "Type": "range-operation", "Range": { "Start": key, "End": "", "Limit": 0 } });
        let delete = json!({ "Type": "delete-operation", "Delete": { "Key": other } });
        let modified = self.keys.get(&key).map_or(0, |(found, _)| whole(&found["ModRevision"]));
        match random.below(14) {
            0..=2 => txn(Json::Null, json!([put(&key, 0)]), Json::Null),
            3 => txn(Json::Null, json!([put(&key, 7)]), Json::Null),
            4 => txn(Json::Null, json!([delete]), Json::Null),
            5 => txn(json!([{ "Key": key, "ExpectedRevision": modified }]), json!([put(&key, 0)]), json!([get])),
            6 => txn(
                json!([{ "Key": key, "ExpectedVersion": 1 }]),
                json!([put(&key, 0), delete]),
                json!([put(&other, 0)]),
            ),
            7 => json!({ "Type": "leaseGrant", "Txn": null, "LeaseGrant": { "LeaseID": 7 } }),
            8 => json!({ "Type": "leaseRevoke", "Txn": null, "LeaseRevoke": { "LeaseID": 7 } }),
            9 | 10 => {
                let revision = self.revision + 1 - random.below(3) as i64;
                json!({ "Type": "compact", "Txn": null, "Compact": { "Revision": revision } })
            }
            _ => range(random.below(2)),
        }
    }
}

fn range(limit: u64) -> Json {
    json!({ "Type": "range", "Txn": null, "Range": { "Start": "k", "End": "l", "Limit": limit, "Revision": 0 } })
}

/// An `Input` and its `Output`, which is null after a timeout.
type Call = Operation<(Json, Json)>;

struct Run {
    calls: Vec<Call>,
    /// The events of a watch of all keys.
    events: Vec<Json>,
}

/// Executes random requests at the times of `calls`. `stale_percent` of the answers come from an earlier state. `value`
/// maps the number of a call to the number that it writes.
fn run(random: &mut Random, calls: &[Operation<()>], keys: u64, stale_percent: u64, value: fn(u64) -> u64) -> Run {
    let empty = (range(0), EMPTY.execute(&range(0)).unwrap().1);
    let first = Operation { client: 0, op: empty, called_at: 0, returned_at: Some(0), guess: 0 };
    let mut run = Run { calls: vec![first], events: Vec::new() };
    let mut states = vec![EMPTY];
    for call in calls {
        let state = states.last().unwrap().clone();
        let mut input = state.draw(random, value(call.client), keys);
        if call.returned_at.is_none() && input["Type"] == "leaseGrant" {
            input["LeaseGrant"]["LeaseID"] = 0.into();
        }
        let seen = if random.below(100) < stale_percent { random.one_of(&states) } else { state.clone() };
        let output = seen.execute(&input).map(|(_, output)| output).filter(|_| call.returned_at.is_some());
        if let Some((next, _)) = state.execute(&input).filter(|_| output.is_some() || random.below(2) == 0) {
            for key in
                state.keys.keys().chain(next.keys.keys()).filter(|key| state.keys.get(*key) != next.keys.get(*key))
            {
                let (kind, value) =
                    next.keys.get(key).map_or(("delete", json!({})), |it| ("put", it.0["Value"].clone()));
                let kind = format!("{kind}-operation");
                run.events.push(json!({ "Type": kind, "Key": key, "Value": value, "Revision": next.revision }));
            }
            states.push(next);
        }
        let returned_at = call.returned_at.filter(|_| output.is_some());
        run.calls.push(Operation { returned_at, ..with_op(call, (input, output.unwrap_or_default())) });
    }
    run
}

fn operations_json(calls: &[Call]) -> String {
    let object = |Operation { client, op: (input, output), called_at, returned_at, .. }: &Call| {
        let output = if output.is_null() { &json!({ "Error": "context deadline exceeded" }) } else { output };
        let returned = returned_at.unwrap_or(called_at + 1);
        let object =
            json!({ "ClientId": client, "Input": input, "Call": called_at, "Output": output, "Return": returned });
        format!("{object:#}\n")
    };
    calls.iter().map(object).collect()
}

fn judgement(Run { calls, events }: &Run) -> Judgement {
    let mut report = EtcdReport::default();
    report.add_operations("operations.json", &operations_json(calls), Some("1")).unwrap();
    report.add_watches("watch.json", &json!({ "Responses": [{ "Events": events }] }).to_string()).unwrap();
    report.check("report", Options::default()).unwrap()
}

#[test]
fn the_verdict_on_a_report_is_that_of_trying_all_orders() {
    const CASES: u64 = 800;
    let mut violations = 0;
    for seed in 0..CASES {
        let mut random = Random::new(seed);
        let [clients, timeouts] = [1 + random.below(3), random.below(5)];
        let calls = random.calls(10, clients, timeouts);
        let mut run = run(&mut random, &calls, 2, 20, |call| call % 7);
        // The verdict must not depend on watch events, even if they are missing or wrong.
        match seed % 3 {
            0 => run.events.clear(),
            1 => run.events.iter_mut().for_each(|event| event["Revision"] = (2 + random.below(4)).into()),
            _ => {}
        }
        let step = |state: &Etcd, (input, output): &(Json, Json)| {
            state.execute(input).filter(|(_, right)| output.is_null() || output == right).map(|(next, _)| next)
        };
        let expected = if has_order(&run.calls, EMPTY, step) { "linearizable" } else { "violation" };
        let verdict = judgement(&run).verdict;
        assert_eq!(name(&verdict), expected, "seed {seed}: {verdict:?}\n{}", operations_json(&run.calls));
        violations += u64::from(expected == "violation");
    }
    assert!((CASES / 8..CASES * 7 / 8).contains(&violations), "{violations} violations");
}

#[test]
fn a_long_report_with_many_timeouts_is_decided() {
    let mut random = Random::new(1);
    let calls = random.calls(2_000, 8, 300);
    let mut run = run(&mut random, &calls, 10, 0, |call| call);
    assert_eq!(judgement(&run).verdict, Verdict::Linearizable);
    let last_read = run.calls.iter().rposition(|call| call.op.1["Range"]["KVs"][0].is_object()).unwrap();
    let right = run.calls[last_read].op.1.clone();
    for (field, wrong) in [("/Revision", json!(5)), ("/Range/KVs/0/Value/Value", json!("never written"))] {
        run.calls[last_read].op.1 = right.clone();
        *run.calls[last_read].op.1.pointer_mut(field).unwrap() = wrong;
        assert_eq!(name(&judgement(&run).verdict), "violation", "{field}");
    }
}

/// Checks a history in which `calls` run one after another, following a read of the empty store. Each call is an
/// `(Input, Output)` pair.
fn verdict_in_turn(calls: &[(Json, Json)]) -> Verdict {
    let empty = (range(0), EMPTY.execute(&range(0)).unwrap().1);
    let call = |(op, number): ((Json, Json), u64)| {
        let returned_at = Some(10 * number + 5).filter(|_| !op.1.is_null());
        Operation { client: number, op, called_at: 10 * number, returned_at, guess: 0 }
    };
    let calls = [empty].into_iter().chain(calls.iter().cloned()).zip(0..).map(call).collect();
    judgement(&Run { calls, events: Vec::new() }).verdict
}

fn put(key: &str, value: &str) -> Json {
    let put = json!({ "Type": "put-operation", "Put": { "Key": key, "Value": { "Value": value }, "LeaseID": 0 } });
    json!({ "Type": "txn", "Txn": { "Conditions": null, "OperationsOnSuccess": [put], "OperationsOnFailure": null } })
}

#[test]
fn a_read_of_a_value_that_was_never_written_makes_no_earlier_answer_look_wrong() {
    let (state, _) = EMPTY.execute(&put("k0", "timed out")).unwrap();
    let (state, second) = state.execute(&put("k1", "acknowledged")).unwrap();
    let (_, mut read) = state.execute(&range(0)).unwrap();
    read["Range"]["KVs"][0]["Value"]["Value"] = "never written".into();
    let calls = [(put("k0", "timed out"), Json::Null), (put("k1", "acknowledged"), second), (range(0), read)];
    let Verdict::Violation(violation) = verdict_in_turn(&calls) else { panic!("the read is wrong") };
    assert!(violation.stuck[0].op.contains("never written"), "{violation}");
}

#[test]
fn a_compaction_that_timed_out_explains_a_refused_read() {
    let (state, first) = EMPTY.execute(&put("k0", "a")).unwrap();
    let (_, second) = state.execute(&put("k0", "b")).unwrap();
    let compaction = json!({ "Type": "compact", "Txn": null, "Compact": { "Revision": 3 } });
    let mut read = range(0);
    read["Range"]["Revision"] = 2.into();
    let refusal = json!({ "Error": "", "ClientError": "mvcc: required revision has been compacted" });
    let calls = [(put("k0", "a"), first), (put("k0", "b"), second), (compaction, Json::Null), (read, refusal)];
    assert_eq!(verdict_in_turn(&calls), Verdict::Linearizable);
}

/// A put of a long value, and a get, with all the fields that etcd 3.7 writes.
const WRITTEN: &str = r#"{"ClientId":1,"Input":{"Type":"txn","LeaseGrant":null,"LeaseRevoke":null,"Range":null,"Txn":{
"Conditions":[],"OperationsOnSuccess":[{"Type":"put-operation","Range":{"Start":"","End":"","Limit":0,"KeysOnly":false},
"Put":{"Key":"a","Value":{"Value":"a value of 20 bytes."},"LeaseID":0},"Delete":{"Key":""}}],"OperationsOnFailure":[]},
"Defragment":null,"Compact":null},"Call":10,"Output":{"Txn":{"Failure":false,"Results":[{"KVs":null,"Count":0,
"Deleted":0}]},"Range":null,"LeaseGrant":null,"LeaseRevoke":null,"Defragment":null,"Compact":null,"ClientError":"",
"Revision":2,"member-id":"ab","Persisted":false,"PersistedRevision":0,"Error":""},"Return":20,"Metadata":{}}
{"ClientId":2,"Input":{"Type":"range","Range":{"Start":"a","End":"","Limit":0,"KeysOnly":false,"Revision":0}},
"Call":30,"Output":{"Range":{"KVs":[{"Key":"a","Value":{"Hash":3004005643},"ModRevision":2,"Version":1}],"Count":1},
"Revision":2,"Error":""},"Return":40}
"#;

#[test]
fn a_file_of_operations_is_read_as_etcd_writes_it() {
    #[track_caller]
    fn check(text: &str, expected: &str) {
        let shown = match check_file("h", text, Options::default()) {
            Ok((format, Judgement { verdict, notes, .. })) => format!("{format:?} {verdict:?} {notes:?}"),
            Err(error) => error.to_string(),
        };
        assert!(shown.contains(expected), "{shown}");
    }
    let changed = |from: &str, to: &str| WRITTEN.replace(from, to);
    let wrong = changed("20 bytes.", "21 bytes..");
    check(WRITTEN, "EtcdReport Linearizable");
    check(&changed(r#""Version":1"#, r#""Version":2"#), "Violation");
    check(&wrong, "the verdict holds only if the file has the operations of all clients");
    check(&changed(r#"false,"Revision":0"#, r#"true,"Revision":0"#), "Violation");
    check(
        &changed(r#"false,"Revision":0"#, r#"true,"Revision":0"#).replace(r#""Hash":3004005643"#, ""),
        "Linearizable",
    );
    check(&changed(r#"false,"Revision":0"#, r#"false,"Revision":1"#), "whose keys and values are not checked: 1");
    check(&changed(r#""Revision":2"#, r#""Revision":9"#), "Undecided { why: \"the file has more revisions than writes");
    check(&changed(r#"false,"Revision":0"#, r#"false,"CountOnly":true"#), "h:7: expected a JSON object (unknown field");
    check(&changed(r#""Type":"range""#, r#""Type":"alarm""#), "h:7: expected a request of the type range, txn");
    check(&changed(r#""Return":40"#, r#""Return":4"#), "h:7: expected no `Return` before its `Call`");
    check(&WRITTEN[..WRITTEN.len() - 9], "h:7: expected a JSON object with an end");
}

#[test]
fn a_store_that_was_not_empty_gets_no_violation() {
    let mut report = EtcdReport::default();
    report.add_operations("h", &WRITTEN.replace(r#"Revision":2"#, r#"Revision":9"#), Some("1")).unwrap();
    let verdict = report.check("h", Options::default()).unwrap().verdict;
    assert!(
        matches!(&verdict, Verdict::Undecided { why } if why.starts_with("no answer shows an empty")),
        "{verdict:?}"
    );
}
