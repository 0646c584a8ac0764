//! Tests `etcdctl` commands that run for long or involve other programs, and output that must match byte for byte.
use super::{Running, assert_fails, command, ours, output};
use detcd_tests::support::{
    Addresses, Cluster, Ctl, ReferenceEtcd,
    binaries::{detcd, tools},
    files,
    net::http,
    process, wait,
};
use std::{fs, process::Command};

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn tables_and_protobuf_have_the_bytes_of_etcds_client() {
    let reference = ReferenceEtcd::find();
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(1));
    cluster.member(0).set("quota-backend-bytes", "100000");
    cluster.start_all();
    let ctl = format!("etcdctl --endpoints={}", cluster.endpoints());
    output(&format!("{ctl} role add r"));
    output(&format!("{ctl} member add n9 --learner --peer-urls=http://127.0.0.1:1,http://127.0.0.1:2"));
    wait::until("the quota is used up", || ours(&format!("{ctl} put k {}", "v".repeat(30_000))).code == Some(1));
    let theirs = reference.etcdctl(Ctl::V36).parent().expect("a directory").to_owned();
    let answers = [
        "member list",
        "endpoint status",
        "endpoint hashkv",
        "alarm list",
        "get k --keys-only",
        "role list",
        "auth status",
    ];
    for answer in answers {
        for format in ["simple", "table", "fields", "json", "protobuf", "json --hex"] {
            let line = format!("{ctl} {answer} -w {format}");
            let run = |dir| process::run_for_bytes(command(dir, &line), "", wait::BOUND);
            let expected = run(&theirs);
            let got = run(&tools());
            assert_eq!(got.stdout.escape_ascii().to_string(), expected.stdout.escape_ascii().to_string(), "{line}");
            assert_eq!(got.code, expected.code, "{line}");
        }
    }
    assert_fails(&format!("{ctl} endpoint health"), 1, &["Active Alarm(s): NOSPACE", "Error: unhealthy cluster"]);
    assert!(output(&format!("{ctl} alarm disarm")).ends_with(" alarm:NOSPACE \n"));
}

#[test]
fn keys_and_values_need_not_be_text_and_may_come_in_pieces() {
    let cluster = Cluster::start(1);
    let script = r#"printf '\377\n\0' | etcdctl put "$(printf 'k\376')" && etcdctl get k --prefix --hex &&
        for key in 1 2 3; do head -c 900000 /dev/zero | etcdctl put $key; done &&
        [ "$(etcdctl get '' --prefix -w json | cksum)" = "$(etcdctl get '' --prefix --stream -w json | cksum)" ] &&
        etcdctl get '' --prefix | head -c 1"#;
    let output = shell(&cluster, script);
    assert_eq!(
        (output.stdout.as_str(), output.stderr.as_str()),
        ("OK\n\\x6b\\xfe\n\\xff\\x0a\\x00\nOK\nOK\nOK\n1", "")
    );
}

fn shell(cluster: &Cluster, script: &str) -> process::Output {
    let mut bash = Command::new("bash");
    bash.args(["-c", script]).env("ETCDCTL_ENDPOINTS", cluster.endpoints());
    bash.env("PATH", format!("{}:{}", tools().display(), std::env::var("PATH").expect("a PATH")));
    process::run(bash, "", wait::BOUND)
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_lock_excludes_our_client_and_etcds() {
    let reference = ReferenceEtcd::find();
    let cluster = Cluster::start(1);
    let dir = files::temp_dir();
    let script = format!(
        r#"cd {}; inside='mkdir inside && echo $ETCD_LOCK_REV >>revisions && sleep 0.05 && rmdir inside'
        for round in 1 2 3 4; do
          for tool in 'etcdctl lock l' '{} lock l' 'etcdctl elect l me'; do $tool -- sh -c "$inside" || echo failed & done
        done; wait; grep . revisions | sort --check --numeric-sort --unique; wc -l <revisions"#,
        dir.path().display(),
        reference.etcdctl(Ctl::V36).display()
    );
    let output = shell(&cluster, &script);
    assert_eq!((output.stdout.as_str(), output.stderr.as_str()), ("12\n", ""));
}

#[test]
fn a_listener_sees_each_leader_and_a_stopped_candidate_leaves_no_key() {
    let cluster = Cluster::start(1);
    let ctl = format!("etcdctl --endpoints={}", cluster.endpoints());
    let await_keys = |count: usize| {
        wait::until("the keys", || output(&format!("{ctl} get e/ --prefix")).lines().count() == 2 * count)
    };
    let mut first = Running::ours(&format!("{ctl} elect e one"));
    first.wait_for("one\n");
    let mut listener = Running::ours(&format!("{ctl} elect e -l"));
    listener.wait_for("one\n");
    let mut impatient = Running::ours(&format!("{ctl} elect e never"));
    await_keys(2);
    let mut second = Running::ours(&format!("{ctl} elect e two"));
    await_keys(3);
    assert_eq!((impatient.interrupt(), impatient.text()), (Some(1), "Error: context canceled\n".into()));
    assert_eq!(second.text(), "");
    assert_eq!(first.interrupt(), Some(0));
    second.wait_for("two\n");
    listener.wait_for("two\n");
    assert_eq!((listener.interrupt(), listener.text()), (Some(0), first.text() + &second.text()));
    assert_eq!(second.interrupt(), Some(0));
    await_keys(0);
}

#[test]
fn a_watch_runs_its_command_for_each_event() {
    let cluster = Cluster::start(1);
    let script = r#"etcdctl put k 'a "b"' && etcdctl del k
        ETCDCTL_WATCH_KEY=k etcdctl watch --rev 1 -- sh -c 'echo $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_VALUE; [ "$ETCD_WATCH_VALUE" != \"\" ]' |
          grep '^"'"#;
    let output = shell(&cluster, script);
    assert_eq!(output.stdout, "OK\n1\n\"PUT\" \"a \\\"b\\\"\"\n\"DELETE\" \"\"\n");
    assert!(output.stderr.ends_with("] error (exit status 1)\n"), "{}", output.stderr);
}

#[test]
fn input_that_is_left_out_causes_a_warning() {
    let cluster = Cluster::start(1);
    let script = r#"printf '\n\nput a 1\n\nput b 2\n\n' | etcdctl txn; echo 'two words' | etcdctl user add u --interactive=false
        printf 'watch "a\nprogress\n' | etcdctl watch -i"#;
    let said = shell(&cluster, script).stderr;
    for words in [
        "after the third empty line is ignored",
        "ends at its first space",
        "a quote is not closed",
        "request line: EOF",
    ] {
        assert!(said.contains(words), "{said}");
    }
}

#[test]
fn a_mirror_gets_all_keys_and_their_changes() {
    let source = Cluster::start(1);
    let destination = Cluster::start(1);
    // Write more keys than `make-mirror` reads with one range request.
    let fill = "for page in $(seq 11); do (echo; seq -f \"put old/$page-%g v\" 100; echo; echo) | etcdctl txn; done; etcdctl put other v";
    assert_eq!(shell(&source, fill).code, Some(0));
    let line = format!(
        "etcdctl --endpoints={} make-mirror --prefix=old/ --dest-prefix=new/ {}",
        source.endpoints(),
        destination.endpoints()
    );
    let mirror = Running::ours(&line);
    let await_equal = || {
        let expected = shell(&source, "etcdctl get old/ --prefix").stdout.replace("old/", "new/");
        wait::until("the mirror is equal", || shell(&destination, "etcdctl get '' --prefix").stdout == expected);
    };
    await_equal();
    // The number of keys that this deletes exceeds the limit on operations in one transaction.
    assert_eq!(shell(&source, "etcdctl del old/1 --prefix && etcdctl put old/1 again").stdout, "300\nOK\n");
    await_equal();
    assert!(!mirror.text().contains("Error"), "{}", mirror.text());
}

#[test]
fn checks_leave_no_keys_also_if_they_are_stopped() {
    let cluster = Cluster::start(1);
    let ctl = format!("etcdctl --endpoints={}", cluster.endpoints());
    let puts = || http::metric(cluster.members[0].site(), "etcd_mvcc_put_total").expect("a metric");
    let report = output(&format!("{ctl} check datascale --auto-compact --auto-defrag"));
    assert!(
        report.contains("Compacted with revision 10002\n")
            && report.contains("\nPASS: Approximate system memory used : "),
        "{report}"
    );
    assert_eq!(puts(), 10_000.0);
    let mut perf = Running::ours(&format!("{ctl} check perf"));
    wait::until("it writes", || puts() > 10_010.0);
    assert_eq!(perf.interrupt(), Some(1));
    assert_eq!(output(&format!("{ctl} get / --prefix")), "");
}

#[test]
fn bash_completes_commands_flags_and_their_values() {
    let script = r#"source <(etcdctl completion bash)
        try() { COMP_WORDS=(etcdctl "$@"); COMP_CWORD=$#; _etcdctl etcdctl; echo "${COMPREPLY[*]}"; }
        try m; try --endpoints = a:1 member ''; try get --sort; try -w j; try get --order = D; try snapshot save ''"#;
    let dir = files::temp_dir();
    fs::write(dir.path().join("script"), script).expect("a file");
    let mut bash = Command::new("/bin/bash");
    bash.arg(dir.path().join("script")).env("PATH", tools());
    let output = process::run(bash, "", wait::BOUND);
    let expected =
        "member move-leader make-mirror\nlist add promote update remove repair\n--sort-by\njson\nDESCEND\n\n";
    assert_eq!((output.stdout.as_str(), output.stderr.as_str()), (expected, ""));
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn every_flag_of_etcds_tools_is_known() {
    let reference = ReferenceEtcd::find();
    let theirs = reference.etcdutl().parent().expect("a directory").to_owned();
    let offered = |dir, tool: &str, words: &str, last: &str| -> Vec<String> {
        let mut command = command(dir, &format!("{tool} __completeNoDesc {words}"));
        command.arg(last);
        let lines = process::run(command, "", wait::BOUND).stdout;
        lines
            .lines()
            .filter(|line| !line.starts_with(':') && !["help", "--help"].contains(line))
            .map(str::to_owned)
            .collect()
    };
    let ours = tools();
    let mut flags = 0;
    let mut waiting = vec![("etcdctl", String::new()), ("etcdutl", String::new())];
    while let Some((tool, words)) = waiting.pop() {
        for last in ["", "--"] {
            let known = offered(&ours, tool, &words, last);
            for word in offered(&theirs, tool, &words, last) {
                // When completing an empty word, etcd's tools already offer their required flags. Our tools need not do
                // that.
                let is_flag = word.starts_with("--");
                assert!(known.contains(&word) || is_flag && last.is_empty(), "{tool} {words} lacks {word}");
                flags += usize::from(is_flag);
                waiting.extend((!is_flag && !words.contains("completion")).then(|| (tool, format!("{words} {word}"))));
            }
        }
    }
    assert!(flags > 1_000, "{flags}");
}
