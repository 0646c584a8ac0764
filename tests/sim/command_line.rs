//! The simulator's command line.
use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

use detcd_tests::support::binaries::simulator;

const CALM: &str = "scenarios/mixed/calm.toml";

/// Runs the simulator in the root of the repository.
fn cargo_sim(args: &[&str]) -> Output {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let output = Command::new(simulator()).args(args).current_dir(root).output();
    output.expect("the simulator starts")
}

/// Runs the scenario with this text. Returns the exit code, the report and the errors. On a busy machine the errors
/// include progress lines.
fn run_text(name: &str, scenario: &str) -> (Option<i32>, String, String) {
    let file = folder(name).join("scenario.toml");
    fs::write(&file, format!("claim = 'Any.'\n{scenario}")).expect("it can be written");
    let output = cargo_sim(&["run", &file.display().to_string(), "--no-save"]);
    let [report, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    (output.status.code(), report, errors)
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn short_kills_of_the_leader_give_a_verdict_in_five_lines() {
    for scenario in [
        "faults = [{ kind = 'kill', on = 'leader', at_ms = [5_000], duration_ms = 500 }]",
        "run_ms = 20_000\nworkload.mix.lease = 0\nfaults = [{ kind = 'kill', on = 'leader', every_ms = 5_000, duration_ms = 500 }]",
    ] {
        let (code, text, errors) = run_text("first", scenario);
        assert!(code == Some(0) && text.starts_with("verdict   holds") && text.lines().count() == 5, "{text}{errors}");
    }
}

#[test]
fn an_undecided_run_says_what_to_change() {
    let (code, text, _) = run_text(
        "undecided",
        "run_ms = 5_000\nfaults = [{ kind = 'kill', on = 'learner', at_ms = [1_000], duration_ms = 500 }]",
    );
    assert_eq!(code, Some(2), "{text}");
    let [cause, effect] = ["Change its `on`", "or expect fewer"].map(|advice| text.find(advice));
    assert!(cause.is_some() && cause < effect, "{text}");
}

#[test]
fn a_run_whose_settings_leave_nothing_to_check_names_the_setting() {
    let exact = "bounds.exact = true\ncluster.turn_us_mean = 0\ndisk = { sync_us_min = 200, sync_us_mean = 200 }\n\
        network = { latency_us_min = 300, latency_us_mean = 300 }\nrecovery_phase_ms = 5_000";
    let fault = |fields| format!("faults = [{{ {fields}, on = 'n1', at_ms = [2_000], duration_ms = 100 }}]");
    let cases = [
        (format!("{exact}\n{}", fault("kind = 'kill'")), "the cluster was never quiet"),
        (fault("kind = 'slow_threads', extra_ms = 5"), "cluster.limits.step_work_max"),
        (fault("kind = 'disk_full', files = 'snapshots'"), "cluster.checkpoint_bytes"),
    ];
    for (scenario, advice) in cases {
        let (code, text, errors) =
            run_text("idle", &format!("run_ms = 3_000\nworkload.ops_per_second = 50\n{scenario}"));
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(code == Some(2) && words.contains(advice), "{text}{errors}");
    }
}

#[test]
fn a_red_run_begins_with_its_cause_and_the_rest_needs_a_flag() {
    let run = ["run", "network/isolated-member-reads", "--seed", "8", "--inject-bug", "stale-read", "--no-save"];
    let [brief, whole] = [&[][..], &["--verbose"]].map(|more| cargo_sim(&[&run[..], more].concat()).stdout);
    let [brief, whole] = [brief, whole].map(|text| String::from_utf8(text).expect("the report is text"));
    let story = brief.lines().position(|line| line.ends_with("what led to this:"));
    assert!(story.is_some_and(|line| line < 10) && brief.lines().count() < 30, "{brief}");
    assert!(whole.starts_with("verdict ") && whole.contains("\nhash ") && !brief.contains("\nhash "), "{whole}");
}

#[test]
fn a_mistyped_name_gets_the_nearest_one() {
    let (_, _, text) =
        run_text("mistyped", "workload.ops_per_sec = 5\nfaults = [{ kind = 'slow-fsync' }, { kind = 'crash' }]");
    for name in ["ops_per_second", "slow_fsync", "kill"] {
        assert!(text.contains(&format!("did you mean {name}?")), "{text}");
    }
    let cases: [(&[&str], &str); 5] = [
        (&["run", CALM, "--dry-run", "--log", "snapshto=debug"], "did you mean snapshots?"),
        (&["run", CALM, "--inject-bug", "stale_read"], "'stale-read'"),
        (&["run", CALM, "--sed", "1"], "'--seed'"),
        (&["swep"], "'sweep'"),
        (&["sweep", "leases"], "the family lease?"),
    ];
    for (args, name) in cases {
        let text = String::from_utf8(cargo_sim(args).stderr).expect("the error is text");
        assert!(text.contains(name) && text.lines().count() < 10, "{args:?}: {text}");
    }
}

#[test]
fn a_sweep_takes_a_family_or_a_folder() {
    let output = cargo_sim(&["sweep", "lease", "scenarios/clock", "--seeds", "1..1", "--inject-bug", "panic"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.starts_with("runs       4: "), "{text}");
}

#[test]
fn it_tells_its_version() {
    assert!(String::from_utf8_lossy(&cargo_sim(&["--version"]).stdout).contains(env!("CARGO_PKG_VERSION")));
}

/// The checkers and `check-history` must agree.
#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn the_saved_calls_of_a_run_that_holds_are_linearizable() {
    for seed in ["1", "2", "3"] {
        let run = cargo_sim(&["run", CALM, "--seed", seed, "--save"]);
        assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stdout));
        let checked = cargo_sim(&["check-history", &format!("reports/runs/mixed-calm-{seed}/history.jsonl")]);
        assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stdout));
    }
}

#[test]
fn a_file_that_cannot_be_read_does_not_hide_the_verdicts_of_others() {
    let history = "tests/data/histories/jepsen-etcd/etcd_000.log";
    let checked = cargo_sim(&["check-history", "--json", history, "no-such-file", history]);
    assert_eq!(checked.status.code(), Some(64));
    assert_eq!(String::from_utf8_lossy(&checked.stdout).lines().count(), 2);
}

/// Runs `check-history` with this standard input, checks its exit code, and returns its output.
#[track_caller]
fn check_history(options: &[&str], history: &str, code: i32) -> String {
    let mut command = Command::new(simulator());
    let command = command.args(["check-history", "-"]).args(options).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().expect("the simulator starts");
    child.stdin.take().expect("it is a pipe").write_all(history.as_bytes()).expect("it is read");
    let output = child.wait_with_output().expect("the simulator ends");
    assert_eq!(output.status.code(), Some(code), "{history}\n{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8(output.stdout).expect("the report is text")
}

#[test]
fn histories_are_checked_as_other_programs_write_them() {
    let records = "[{:type :invoke, :f :write, :value 1, :process 0, :time 1, :index 0}
                    {:type :ok, :f :write, :value 1, :process 0, :time 2, :index 1}
                    {:type :invoke, :f :read, :value nil, :process 1, :time 3, :index 2}
                    {:type :ok, :f :read, :value 1, :process 1, :time 4, :index 3}]";
    check_history(&[], records, 0);
    check_history(&[], &records.replace("1, :process 1", "2, :process 1"), 1);
    let lines = "0\t:invoke\t:write\t1\n0\t:ok\t:write\t1\n1\t:invoke\t:read\tnil\n1\t:ok\t:read\t1\n";
    check_history(&[], lines, 0);
    check_history(&[], &lines.replace(":read\t1", ":read\t2"), 1);
    let json = "\u{feff}{\"client\":1,\"call\":1,\"op\":\"get\",\"key\":\"a\",\"time\":7}\n{\"return\":1,\"outcome\":\"ok\"}\n";
    check_history(&[], json, 0);
    check_history(&[], &json.replace("\"ok\"", "\"ok\",\"value\":\"b\""), 1);
}

#[test]
fn a_stale_read_is_found_if_each_operation_is_one_line() {
    let history = r#"{"client":"w","call":1,"return":2,"op":"put","key":"k","value":"new","outcome":"ok"}
        {"client":"r","call":3,"return":4,"op":"get","key":"k","value":null,"outcome":"ok"}"#;
    check_history(&[], &history.replace("\"w\"", "1").replace("\"r\"", "2"), 1);
    assert!(check_history(&[], history, 1).contains("client r: get k -> nil (line 2)"));
    let without_times = history.replace("\"return\"", "\"node\"");
    check_history(&[], &without_times, 64);
    check_history(&["--order", "lines"], &without_times, 1);
}

#[test]
fn a_verdict_has_counts_and_is_undecided_without_an_answer() {
    let write = "0 :invoke :write 1\n0 :ok :write 1\n";
    for history in ["0 :invoke :read nil\n", write, ""] {
        assert!(check_history(&[], history, 2).contains("UNDECIDED"));
    }
    let history = format!("{write}1 :invoke :read nil\n1 :ok :read 1\n");
    assert!(check_history(&[], &history, 0).contains("2 operations of 2 clients on 1 key: 2 ok, 0 failed"));
    let line: serde_json::Value = serde_json::from_str(&check_history(&["--json"], &history, 0)).expect("it is JSON");
    let expected = serde_json::json!({
        "file": "standard input", "format": "jepsen", "result": "linearizable", "why": null, "order": "lines", "notes": [],
        "counts": {
            "operations": 2, "clients": 2, "keys": 1, "ok": 2, "failed": 0, "unknown": 0, "without_end": 0, "observed": 1,
        },
    });
    assert_eq!(line, expected);
}

#[test]
fn a_report_of_etcds_robustness_tests_is_checked_as_a_whole() {
    let report = folder("robustness");
    let write = |client: &str, input: &str, output: &str, at: u64| {
        let file = report.join(client).join("operations.json");
        fs::create_dir_all(report.join(client)).expect("it can be created");
        let object = format!(r#"{{"ClientId":1,"Input":{input},"Call":{at},"Output":{output},"Return":{}}}"#, at + 1);
        fs::write(&file, object).expect("it can be written");
        file.display().to_string()
    };
    let put = r#"{"Type":"txn","Txn":{"OperationsOnSuccess":[{"Type":"put-operation","Put":{"Key":"a"}}]}}"#;
    let get = r#"{"Type":"range","Range":{"Start":"a"},"Txn":null}"#;
    let check = |path: &str| cargo_sim(&["check-history", path]).status.code();
    let nothing = r#"{"Range":{"KVs":[],"Count":0},"Revision":1}"#;
    write("client-1", put, r#"{"Txn":{"Results":[{}]},"Revision":2}"#, 10);
    let file = write("client-2", get, nothing, 5);
    assert_eq!(check(&report.display().to_string()), Some(0));
    assert_eq!(check(&file), Some(64), "the other clients are missing");
    write("client-2", get, nothing, 20);
    assert_eq!(check(&report.display().to_string()), Some(1));
}

#[test]
fn transactions_are_held_to_the_claimed_level_and_the_page_draws_their_cycle() {
    let stale = "0 :invoke :txn [[:append 1 5]]\n0 :ok :txn [[:append 1 5]]\n1 :invoke :txn [[:r 1 nil]]
                 1 :ok :txn [[:r 1 nil]]\n1 :invoke :txn [[:r 1 nil]]\n1 :ok :txn [[:r 1 [5]]]";
    assert!(check_history(&["--isolation", "serializable"], stale, 0).contains("satisfies serializable"));
    let page = folder("history-page").join("page.html");
    let json = check_history(&["--json", "--page", &page.display().to_string()], stale, 1);
    assert!(json.contains(r#""name":"G-single-realtime""#) && json.contains(r#""claim":"strict-serializable""#));
    assert!(fs::read_to_string(page).expect("it was saved").contains("T1 ends before T2 begins"));
    check_history(&["--delivery", "exactly-once"], stale, 64);
}

#[test]
fn options_change_the_limit_and_the_initial_value() {
    let read = "0 :invoke :read nil\n0 :ok :read 0\n";
    check_history(&[], read, 1);
    check_history(&["--initial", "0"], read, 0);
    assert!(check_history(&["--initial", "0", "--limit", "0"], read, 2).contains("with `--limit 1000000`"));
}

/// The injected bug shows only after the second election. Only one of dozens of faults causes that election, so the
/// test knows what the smallest failing run must be.
#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn a_shrunk_run_fails_until_its_bug_is_fixed() {
    const SCENARIO: &str = "claim = 'Any.'
        run_ms = 4_500
        recovery_phase_ms = 3_000
        cluster = { election_ms = 100, heartbeat_ms = 20 }
        workload = { ops_per_second = 300, timeout_ms = 500 }
        faults = [
          { name = 'election', kind = 'kill', on = 'leader', at_ms = [1_000], duration_ms = 300 },
          { kind = 'pause', on = 'follower', every_ms = 40, from_ms = 400, until_ms = 1_800, duration_ms = 10 },
        ]";
    let scenario = concat!(env!("CARGO_TARGET_TMPDIR"), "/many-faults.toml");
    fs::write(scenario, SCENARIO).expect("it can be written");
    let file = concat!(env!("CARGO_TARGET_TMPDIR"), "/repro.toml");
    let bug = ["--inject-bug", "lost-proposal"];
    let exit_code = |args: &[&str], more: &[&str]| cargo_sim(&[args, more].concat()).status.code();
    // Search for a failing seed, because the seeds that show the bug change whenever the node's code does.
    let fails = |seed: &String| exit_code(&["run", scenario, "--seed", seed, "--no-save"], &bug) == Some(1);
    let seed = (1..=30).map(|seed| seed.to_string()).find(fails).expect("most runs fail");
    assert_eq!(exit_code(&["shrink", scenario, "--seed", &seed, "--out", file, "--time", "30s"], &bug), Some(0));
    let repro = || fs::read_to_string(file).expect("it was written");
    let is_small = || repro().matches("kind = ").count() == 1;
    // On a busy machine `shrink` runs out of time early. A user would run it again, too.
    for _ in (0..6).take_while(|_| !is_small()) {
        assert_eq!(exit_code(&["shrink", file, "--out", file], &[]), Some(0));
    }
    assert!(is_small() && repro().contains("'election/1'"), "{}", repro());
    assert_eq!(exit_code(&["run", file], &[]), Some(1), "the file names the bug");
    assert_eq!(exit_code(&["run", file], &["--inject-bug", "none"]), Some(0));
}

/// A fault must not affect a run before it begins. Only then can later faults be left out without changing the earlier
/// part of the run.
#[test]
fn a_fault_changes_nothing_before_it_begins() {
    let folder = folder("prefix");
    let trace = |name: &str, faults: &str| {
        let [scenario, trace] = ["toml", "trace"].map(|end| folder.join(format!("{name}.{end}")).display().to_string());
        let content = format!("claim = 'Any.'\nrun_ms = 5_000\nrecovery_phase_ms = 5_000\nfaults = [{faults}]\n");
        fs::write(&scenario, content).expect("it can be written");
        cargo_sim(&["run", &scenario, "--trace", &trace, "--json", "--no-save"]);
        text(Path::new(&trace))
    };
    let early = "{ kind = 'kill', on = 'leader', at_ms = [1_000], duration_ms = 500 },";
    let late = "{ kind = 'partition', at_ms = [3_000], duration_ms = 500 },
        { name = 'when', kind = 'kill', when = 'role_changed', from_ms = 3_000, until_ms = 4_000, duration_ms = 100 },";
    let (one, both) = (trace("one", early), trace("both", &format!("{early}{late}")));
    let same = one.lines().zip(both.lines()).take_while(|(one, both)| one == both).last().expect("they begin alike").0;
    assert!(same.trim_start().starts_with("2.9") || same.trim_start().starts_with("3.0"), "they differ after: {same}");
}

#[test]
fn a_repro_file_with_unknown_fields_is_skipped_by_bisect() {
    let file = concat!(env!("CARGO_TARGET_TMPDIR"), "/unknown.toml");
    fs::write(file, "found = { colour = 'red' }\n").expect("it can be written");
    assert_eq!(cargo_sim(&["run", file]).status.code(), Some(125));
}

#[test]
fn each_moment_is_shown_with_the_whole_cluster() {
    let scenario = "scenarios/network/isolated-member-reads.toml";
    let output = cargo_sim(&["show", scenario, "--at", "1s", "--at", "20"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(text.matches("\nn3: ").count(), 2, "{text}");
}

#[test]
fn a_sweep_stops_at_the_first_violation() {
    let output = cargo_sim(&["sweep", CALM, "--inject-bug", "panic", "--seeds", "1..3", "--fail-fast"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.starts_with("runs       1: 0 hold, 1 violated"), "{text}");
}

/// If a developer rebuilds the simulator during a sweep, the file of the running binary is replaced.
#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn a_sweep_goes_on_when_its_program_is_built_anew() {
    let program = folder("replaced").join("detcd-sim");
    // Let `cp` make the copy. If this process wrote the file, child processes of other tests could inherit the open
    // descriptor, and Linux refuses to execute a file that is open for writing (`ETXTBSY`).
    let copied = Command::new("cp").arg(simulator()).arg(&program).status();
    assert!(copied.expect("cp starts").success());
    let mut sweep = Command::new(&program);
    sweep.args(["sweep", "mixed/calm", "--seeds", "1..3"]).stdout(Stdio::piped());
    let sweep = sweep.spawn().expect("it starts");
    fs::remove_file(&program).expect("it is there");
    let output = sweep.wait_with_output().expect("it ends");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.starts_with("runs       3: 3 hold"), "{text}");
}

/// Returns an empty folder for this test.
fn folder(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = fs::remove_dir_all(&folder); // The folder exists only after an earlier run.
    fs::create_dir_all(&folder).expect("it can be created");
    folder
}

/// Writes a short scenario, whose runs have no violations, into a folder with this name. Returns the path of the file.
fn short_scenario(name: &str) -> String {
    let file = folder(name).join("short.toml");
    fs::write(&file, "claim = 'Any.'\nrun_ms = 2_000\nworkload.ops_per_second = 2").expect("it can be written");
    file.display().to_string()
}

fn text(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[test]
fn a_sweep_resumes_after_an_incomplete_row() {
    let scenario = short_scenario("to-resume");
    let results = folder("resumed");
    let rows = results.join("runs.jsonl");
    let sweep = |seeds| {
        let output = cargo_sim(&["sweep", &scenario, "--seeds", seeds, "--results", &results.display().to_string()]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        text(&rows)
    };
    let two = sweep("1..2");
    fs::write(&rows, &two[..two.len() - 10]).expect("it can be written");
    let three = sweep("3..3");
    let whole = |line: &&str| serde_json::from_str::<serde_json::Value>(line).is_ok();
    assert_eq!((three.lines().count(), three.lines().filter(whole).count()), (3, 2), "{three}");
}

/// Runs the command from `deploy/kubernetes/sweep.yaml` in two parallel processes, each with one part of the sweep.
#[test]
fn the_parts_of_a_sweep_make_one_report() {
    let (root, results) = (Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), folder("parts"));
    let yaml = text(&root.join("deploy/kubernetes/sweep.yaml"));
    let lines: Vec<_> = yaml.lines().map(str::trim).collect();
    let first = lines.iter().position(|line| line.starts_with("detcd-sim sweep")).expect("it has the command");
    let folder = results.display().to_string();
    let command = lines[first..first + 2].join(" ").replace("/results", &folder).replace("/20", "/2");
    let command = command.replace("scenarios/*/*.toml", CALM).replace("--time 8h", "--seeds 1..5 --inject-bug panic");
    let program = simulator().parent().expect("it is in a folder").display().to_string();
    let path = format!("{program}:{}", std::env::var("PATH").expect("there is a PATH"));
    let start = |index: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-c", &command]).env("JOB_COMPLETION_INDEX", index).env("PATH", &path).current_dir(&root);
        shell.spawn().expect("the shell starts")
    };
    for mut part in ["0", "1"].map(start) {
        assert!(part.wait().expect("it ends").success());
    }
    let merged = cargo_sim(&["merge", &folder]);
    let output = String::from_utf8_lossy(&merged.stdout);
    assert_eq!(merged.status.code(), Some(1), "{output}");
    assert!(output.starts_with("runs       5: 0 hold, 5 violated"), "{output}");
    assert_eq!(output.matches("VIOLATED").count(), 1, "all have the same cause: {output}");
    assert!(text(&results.join("summary.md")).contains("| **violated** | panic |"));
    assert!(text(&results.join("junit.xml")).contains("failures=\"1\""));
}

/// Follows the steps of `docs/guides/debugging.md`, from a failure in a sweep to its cause.
#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn a_sweep_leads_to_the_cause() {
    let results = folder("cause");
    let scenario = "scenarios/crash/rolling-power-loss.toml";
    let folder = results.display().to_string();
    let bug = ["--inject-bug", "early-durable"];
    let sweep = ["sweep", scenario, "--seeds", "1..3", "--shrink", "--results", &folder];
    let sweep = cargo_sim(&[&sweep[..], &bug].concat());
    let output = String::from_utf8_lossy(&sweep.stdout);
    assert_eq!(sweep.status.code(), Some(1), "{output}");
    assert!(output.contains("VIOLATED   raft_rules: expected term # on its own disk (3 runs)"), "{output}");
    let saved =
        fs::read_dir(results.join("saved")).expect("runs are saved").map(|entry| entry.expect("an entry").path());
    let repros: Vec<_> = saved.filter(|run| run.is_dir()).map(|run| run.join("repro.toml")).collect();
    let small = repros.iter().min_by_key(|repro| text(repro).matches("kind = ").count()).expect("there is one");
    assert!(text(small).matches("kind = ").count() <= 3, "{}", text(small));
    let run = cargo_sim(&["run", &small.display().to_string()]);
    let report = String::from_utf8_lossy(&run.stdout);
    assert_eq!(run.status.code(), Some(1), "{report}");
    let mut lines = report.lines().skip_while(|line| !line.ends_with("what led to this:"));
    for part in [" writes batch ", " sends vote to "] {
        assert!(lines.any(|line| line.contains(part)), "no line with {part:?} follows in\n{report}");
    }
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn recording_reports_and_logs_do_not_change_a_run() {
    let runs = folder("unchanged").display().to_string();
    let hash = |args: &[&str]| {
        let output = cargo_sim(args);
        let row: serde_json::Value = serde_json::from_slice(&output.stdout).expect("a row of JSON");
        row["hash"].as_str().expect("it has a hash").to_owned()
    };
    let run = ["run", CALM, "--json"];
    let trace = format!("{runs}/trace.json");
    let more = ["--save", "--runs", &runs, "--perfetto", &trace, "--log", "node=debug"];
    assert_eq!(hash(&run), hash(&[&run[..], &more].concat()));
    let bench = |recording| hash(&["bench", "calls", "--seconds", "60", "--recording", recording]);
    assert_eq!([bench("kept"), bench("none")], [bench("checked"), bench("checked")]);
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn runs_differ_from_the_first_fault_on_that_only_one_has() {
    let scenario = "scenarios/crash/leader-power-loss.toml";
    let diff = |other: &str| {
        let output = cargo_sim(&["diff", scenario, other]);
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let (code, output) = diff(&format!("{scenario}#1"));
    assert_eq!((code, output.matches("the same").count()), (Some(0), 4), "{output}");
    let (code, output) = diff(&format!("{scenario}#2"));
    assert!(code == Some(1) && output.starts_with("faults    first differ in fault:"), "{output}");
    let runs = folder("diff").display().to_string();
    cargo_sim(&["run", scenario, "--save", "--runs", &runs]);
    let saved = format!("{runs}/crash-leader-power-loss-1");
    let exit_code = |more: &[&str]| cargo_sim(&[&["diff", &saved, scenario], more].concat()).status.code();
    assert_eq!([exit_code(&[]), exit_code(&["--inject-bug", "early-durable"])], [Some(0), Some(1)]);
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn a_fork_shows_which_fault_matters() {
    let scenario = "scenarios/crash/leader-power-loss.toml";
    let run = ["show", scenario, "--seed", "3", "--inject-bug", "forgotten-vote", "--at", "7s", "--fork"];
    // On a busy machine, the default time would end the command before all its runs.
    let output = cargo_sim(&[&run[..], &["--time", "30m"]].concat());
    let output = String::from_utf8_lossy(&output.stdout);
    let needed = output.lines().find(|line| line.contains("0 of 5  without power_loss/2 on "));
    assert!(needed.is_some_and(|line| line.ends_with(": the failure needs it")), "{output}");
    assert!(output.contains("5 of 5  with other latencies"), "{output}");
}

#[test]
fn a_failure_that_needs_no_fault_occurs_in_every_fork() {
    let scenario = short_scenario("forked");
    let output = cargo_sim(&["show", &scenario, "--inject-bug", "lying-disk", "--at", "0s", "--fork", "--time", "30m"]);
    let output = String::from_utf8_lossy(&output.stdout);
    assert!(output.contains("5 of 5  with other latencies"), "{output}");
}

#[test]
fn mistakes_on_the_command_line_are_usage_errors() {
    let short = short_scenario("mistakes");
    let cases: &[&[&str]] = &[
        &["run", "scenarios/no/such.toml"],
        &["run", CALM, "--seed", "x"],
        &["run", CALM, "--log", "node=loud"],
        &["run", CALM, "--log", "node"],
        &["run", CALM, "--dry-run", "--json"],
        &["shrink", &short, "--out", "no/such/directory/repro.toml"],
        &["sweep", CALM, "--seeds", "5..1"],
        &["sweep", CALM, "--jobs", "0"],
        &["sweep", CALM, "--results", "README.md"],
        &["sweep", CALM, "--shard", "3/2"],
        &["sweep", CALM, "--time", "5"],
        &["merge", "scenarios"],
        &["diff", &short, "no/such.toml"],
        &["show", &short, "--fork"],
        &["check-history", "tests/data/histories/README.md"],
        &["dance"],
    ];
    for args in cases {
        let output = cargo_sim(args);
        assert_eq!(output.status.code(), Some(64), "{args:?}");
        assert!(!output.stderr.is_empty(), "{args:?} has no error message");
    }
}

#[test]
fn no_reader_fails_on_damaged_input() {
    let output = cargo_sim(&["fuzz", "--seed", "1", "--inputs", "5000"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(text.matches("holds for 5000 inputs").count(), 8, "{text}");
    assert!(
        !text.contains("accepts 0;") && !text.contains("accepts 5000;"),
        "some inputs are valid, and some not: {text}"
    );
}

#[test]
fn power_makes_the_folder_of_its_report_before_it_measures() {
    let folder = folder("power");
    fs::write(folder.join("reports"), "").expect("it can be written");
    let output = Command::new(simulator()).args(["power", "--seeds", "1"]).current_dir(&folder).output();
    let output = output.expect("the simulator starts");
    assert_eq!(output.status.code(), Some(64));
    assert!(String::from_utf8_lossy(&output.stderr).contains("reports/runs: cannot create the folder"), "{output:?}");
    assert!(output.stdout.is_empty(), "{output:?}");
}

#[test]
fn the_log_of_the_members_shows_a_slow_disk() {
    let stall = "kind = 'slow_fsync', stalled = true, on = 'leader', at_ms = [1_500], duration_ms = 1_500";
    let file = folder("slow-disk").join("scenario.toml");
    fs::write(&file, format!("claim = 'Any.'\nrun_ms = 4_000\nfaults = [{{ {stall} }}]")).expect("it can be written");
    let output = cargo_sim(&["run", &file.display().to_string(), "--no-save", "--log", "wal=warn"]);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(text.contains("slow fdatasync took=1.") && text.contains("expected-duration=1s"), "{text}");
}
