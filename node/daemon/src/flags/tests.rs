use std::{path::PathBuf, time::Duration};

use detcd_node::config::{CorruptionChecks, KeepAlive, Retention};
use detcd_os::tls::ListenerFlags;

use super::{unsupported, *};

/// Parses the flags of a member without data.
pub fn parse(args: &[&str], env: &[(&str, &str)]) -> Result<Flags> {
    let env = env.iter().map(|(key, value)| (key.into(), value.into()));
    match Flags::parse(args.iter().map(OsString::from), env)? {
        Request::Run(flags) => match flags.bootstrap {
            Bootstrap::Impossible(error) => Err(error),
            _ => Ok(*flags),
        },
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_defaults_are_those_of_etcd() {
    let flags = parse(&[], &[]).unwrap();
    assert_eq!(flags.config.data_dir, PathBuf::from("default.etcd"));
    assert_eq!(flags.config.listen_client_urls, ["http://localhost:2379"]);
    assert_eq!(flags.config.initial_cluster[0].peer_urls, ["http://localhost:2380"]);
    assert_eq!((flags.config.heartbeat_ms, flags.config.election_ms), (100, 1_000));
    assert_eq!(flags.config.watch_progress_ms, 600_000);
}

#[test]
fn flags_may_have_each_form_that_go_accepts() {
    let flags = parse(&["--name", "a", "-data-dir=d", "--pre-vote", "--strict-reconfig-check=true"], &[]).unwrap();
    assert_eq!((flags.config.name.as_str(), flags.config.data_dir.to_str()), ("a", Some("d")));
    assert_eq!(flags.config.initial_cluster[0].name, "a");
}

#[test]
fn a_variable_replaces_a_flag_but_must_not_conflict_with_it() {
    let flags = parse(&[], &[("ETCD_NAME", "b"), ("ETCD_PORT", "tcp://1.2.3.4"), ("HOME", "x")]).unwrap();
    assert_eq!(flags.config.name, "b");
    assert_eq!(flags.warnings, ["unrecognized environment variable ETCD_PORT=tcp://1.2.3.4"]);
    let error = parse(&["--name=a"], &[("ETCD_NAME", "b")]).unwrap_err();
    assert!(error.contains("ETCD_NAME") && error.contains("conflicts"), "{error}");
}

#[test]
fn unsupported_flags_are_refused_or_have_no_effect() {
    // A setting that would change what detcd serves is never ignored, whether it is a flag or a variable.
    let error = parse(&["--discovery=http://a"], &[]).unwrap_err();
    assert!(error.contains("--discovery: ") && error.contains("not implemented"), "{error}");
    let error = parse(&[], &[("ETCD_DISCOVERY", "a.example")]).unwrap_err();
    assert!(error.contains("ETCD_DISCOVERY") && error.contains("not implemented"), "{error}");
    // The default of a flag is always accepted.
    let same = ["--compaction-sleep-interval=10ms", "--cors", "*", "--discovery=", "--name=a"];
    let flags = parse(&same, &[]).unwrap();
    assert_eq!((flags.config.name.as_str(), flags.warnings.len()), ("a", 0));
    let flags =
        parse(&["--compaction-batch-limit", "7", "--unsafe-no-fsync"], &[("ETCD_MEMORY_MLOCK", "true")]).unwrap();
    let expected = ["--compaction-batch-limit=7", "--unsafe-no-fsync=true", "ETCD_MEMORY_MLOCK=true"];
    assert_eq!(flags.warnings, expected.map(|flag| format!("{flag} has no effect")));
    let former = parse(&["--experimental-watch-progress-notify-interval=5s"], &[]).unwrap();
    assert_eq!(former.config.watch_progress_ms, 5_000);
    assert!(parse(&["--experimental-compaction-batch-limit=1000"], &[]).is_ok());
    assert!(parse(&["--experimental-name=a"], &[]).unwrap_err().contains("unknown flag"));
}

/// Parses a configuration file with this text.
fn parse_file(text: &str, args: &[&str], env: &[(&str, &str)]) -> Result<Flags> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yml");
    std::fs::write(&path, text).unwrap();
    parse(&[&["--config-file", path.to_str().unwrap()], args].concat(), env)
}

#[test]
fn a_configuration_file_replaces_flags_and_variables() {
    let text = "
        name: m1
        data-dir: /var/lib/etcd
        wal-dir:
        heartbeat-interval: 250
        election-timeout: 2500
        watch-progress-notify-interval: 5000000000
        auto-compaction-retention: 2
        feature-gates: InitialCorruptCheck=true
        listen-client-urls: https://127.0.0.1:1
        advertise-client-urls: https://m1:1
        listen-peer-urls: https://127.0.0.1:2
        initial-advertise-peer-urls: https://m1:2
        client-transport-security:
            cert-file: c.pem
            key-file: k.pem
            client-cert-auth: true
            trusted-ca-file: ca.pem
        peer-transport-security:
            auto-tls: true
        cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384]
        log-outputs: [stderr, stdout]
        memory-mlock: yes
        proxy: 'off'
    ";
    let flags = parse_file(text, &["--name=other"], &[("ETCD_DATA_DIR", "elsewhere"), ("ETCD_PORT", "1")]).unwrap();
    let config = &flags.config;
    assert_eq!((config.name.as_str(), config.data_dir.to_str()), ("m1", Some("/var/lib/etcd")));
    assert_eq!((config.heartbeat_ms, config.election_ms, config.watch_progress_ms), (250, 2_500, 5_000));
    assert_eq!(config.retention, Some(Retention::Time(Duration::from_secs(7_200))));
    assert!(config.corruption_checks.at_start);
    assert_eq!(config.initial_cluster[0].peer_urls, ["https://m1:2"]);
    assert_eq!(flags.tls.client.identity.as_ref().unwrap().key.path, PathBuf::from("k.pem"));
    let own = flags.tls.peer.self_signed.as_ref().unwrap();
    assert_eq!((own.dir.to_str(), &own.hosts), (Some("/var/lib/etcd/fixtures/peer"), &vec!["127.0.0.1".to_owned()]));
    assert_eq!((flags.tls.protocol.suites.len(), flags.log.outputs.len()), (2, 2));
    let parts =
        ["--name is ignored", "ETCD_DATA_DIR is ignored", ".yml: memory-mlock=true has no", ".yml: proxy is ignored"];
    assert_eq!(flags.warnings.len(), parts.len(), "{:?}", flags.warnings);
    for part in parts {
        assert!(flags.warnings.iter().any(|warning| warning.contains(part)), "{part}: {:?}", flags.warnings);
    }
}

#[test]
fn a_configuration_file_may_be_empty_or_json() {
    assert_eq!(parse_file("", &[], &[]).unwrap().config.name, "default");
    assert_eq!(parse_file("# nothing\n", &[], &[]).unwrap().config.name, "default");
    assert_eq!(parse_file(r#"{"name": "m1", "pre-vote": true}"#, &[], &[]).unwrap().config.name, "m1");
}

#[test]
fn a_text_in_a_configuration_file_stays_as_it_was_written() {
    for name in ["01", "1.10", "no", "1e3", "0x1f"] {
        assert_eq!(parse_file(&format!("name: {name}"), &[], &[]).unwrap().config.name, name);
    }
}

#[test]
fn errors_name_the_wrong_key_of_the_configuration_file() {
    for (text, parts) in [
        ("name: [", &["--config-file", "not valid YAML: line 1"][..]),
        ("- name", &["not valid YAML"]),
        ("heartbeat-interval: soon", &["etcd.yml: heartbeat-interval=\"soon\" is not a number"]),
        ("discovery: x", &["etcd.yml: discovery: ", "not implemented"]),
        ("name: {first: m1}", &["etcd.yml: name must have", "must have a text"]),
        ("client-transport-security: {crl-file: x, cert-file: [{}]}", &["etcd.yml: cert-file must have"]),
    ] {
        let error = parse_file(text, &[], &[]).unwrap_err();
        assert!(parts.iter().all(|part| error.contains(part)) && !error.contains('\n'), "{text}: {error}");
    }
    assert!(parse(&["--config-file=/nowhere.yml"], &[]).unwrap_err().contains("cannot read /nowhere.yml"));
    assert!(parse(&[], &[("ETCD_CONFIG_FILE", "/nowhere.yml")]).unwrap_err().starts_with("ETCD_CONFIG_FILE: cannot"));
}

#[test]
fn a_log_file_may_be_rotated() {
    let log = |args: &[&str]| parse(args, &[]).map(|flags| flags.log);
    let file = "--log-outputs=/var/log/etcd.log";
    assert_eq!(log(&[file]).unwrap().rotation, None);
    let config = r#"--log-rotation-config-json={"MaxSize": 0, "maxage": 2, "maxbackups": 3, "localtime": true, "compress": true}"#;
    assert!(log(&[file, "--enable-log-rotation", config]).unwrap().rotation.is_some());
    assert!(log(&["--log-outputs=a.log,stdout", "--enable-log-rotation"]).unwrap().rotation.is_some());
    for outputs in ["--log-outputs=stderr", "--log-outputs=a.log,b.log"] {
        assert!(log(&[outputs, "--enable-log-rotation"]).unwrap_err().contains("one file in --log-outputs"));
    }
    let wrong = log(&[file, "--enable-log-rotation", "--log-rotation-config-json={maxsize}"]).unwrap_err();
    assert!(wrong.contains("--log-rotation-config-json") && wrong.contains("not valid"), "{wrong}");
}

#[test]
fn the_quota_and_the_retention_are_those_of_etcd() {
    let config = |args: &[&str]| parse(args, &[]).unwrap().config;
    assert_eq!(config(&[]).quota_bytes, Some(2 << 30));
    assert_eq!(config(&["--quota-backend-bytes=8589934592"]).quota_bytes, Some(8 << 30));
    assert_eq!(config(&["--quota-backend-bytes=-1"]).quota_bytes, None);
    let retention =
        |mode, text| config(&["--auto-compaction-mode", mode, "--auto-compaction-retention", text]).retention;
    let minutes = |minutes: u64| Some(Retention::Time(Duration::from_secs(60 * minutes)));
    assert_eq!(
        ["0", "2", "90m", "0s"].map(|text| retention("periodic", text)),
        [None, minutes(120), minutes(90), None]
    );
    assert_eq!(["0", "1000"].map(|text| retention("revision", text)), [None, Some(Retention::Revisions(1_000))]);
    for (args, part) in [
        (["--quota-backend-bytes=8GB", "--name=a"], "a number of bytes"),
        (["--auto-compaction-retention=1 day", "--name=a"], "a number of hours"),
        (["--auto-compaction-mode=revision", "--auto-compaction-retention=all"], "a number of revisions"),
        (["--auto-compaction-mode=size", "--name=a"], "neither periodic nor revision"),
    ] {
        let error = parse(&args, &[]).unwrap_err();
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn features_are_turned_on_by_their_present_and_former_names() {
    let config = |args: &[&str]| parse(args, &[]).unwrap().config;
    assert_eq!(config(&[]).corruption_checks, CorruptionChecks::default());
    assert_eq!(config(&["--compact-hash-check-time=5s"]).corruption_checks, CorruptionChecks::default());
    let all = CorruptionChecks {
        at_start: true,
        interval: Some(Duration::from_secs(7_200)),
        compactions_interval: Some(Duration::from_secs(60)),
    };
    let gates = "--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true,TxnModeWriteWithSharedBuffer=true";
    assert_eq!(config(&[gates, "--corrupt-check-time=2h"]).corruption_checks, all);
    let separate = [
        "--feature-gates=InitialCorruptCheck=true",
        "--feature-gates=CompactHashCheck=true",
        "--corrupt-check-time=2h",
    ];
    assert_eq!(config(&separate).corruption_checks, all);
    let former = [
        "--experimental-initial-corrupt-check",
        "--experimental-compact-hash-check-enabled=true",
        "--experimental-corrupt-check-time=2h",
    ];
    assert_eq!(config(&former).corruption_checks, all);
    assert_eq!(config(&["--feature-gates=LeaseCheckpoint=true"]).lease_checkpoint_ms, Some(300_000));
    for (gates, part) in [
        ("InitialCorruptCheck", "Name=true"),
        ("Corruption=true", "no feature \"Corruption\""),
        ("AllAlpha=true", "SetMemberLocalAddr=true is not implemented"),
    ] {
        let error = parse(&["--feature-gates", gates], &[]).unwrap_err();
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn numbers_that_stand_for_no_limit_are_accepted() {
    let revisions = parse(&["--auto-compaction-mode=revision", "--auto-compaction-retention=9999999999"], &[]);
    assert_eq!(revisions.unwrap().config.retention, Some(Retention::Revisions(9_999_999_999)));
    let rotation = |json| crate::log::Rotation::parse(json).unwrap();
    assert_eq!(rotation(r#"{"maxage": -1, "maxbackups": -1}"#), rotation("{}"));
    let args = ["--peer-auto-tls", "--listen-peer-urls=https://127.0.0.1:1", "--self-signed-cert-validity=999"];
    assert_eq!(parse(&args, &[]).unwrap().tls.peer.self_signed.unwrap().years, 100);
}

#[test]
fn metrics_are_basic_or_extensive() {
    assert!(!parse(&[], &[]).unwrap().config.extensive_metrics);
    assert!(parse(&["--metrics=extensive"], &[]).unwrap().config.extensive_metrics);
    assert!(parse(&["--metrics=all"], &[]).unwrap().warnings[0].contains("neither basic nor extensive"));
}

#[test]
fn a_member_may_have_several_urls_in_the_initial_cluster() {
    let cluster = "a=http://x:1,b=http://y:1,a=http://w:2";
    let flags = parse(&["--name=a", "--initial-cluster", cluster], &[]).unwrap();
    assert_eq!(flags.config.initial_cluster[0].peer_urls, ["http://w:2", "http://x:1"]);
}

#[test]
fn errors_name_the_wrong_flag() {
    #[track_caller]
    fn check(args: &[&str], part: &str) {
        let error = parse(args, &[]).unwrap_err();
        assert!(error.contains(part), "{error}");
        assert!(!error.contains('\n'));
    }
    check(&["--nmae=a"], "unknown flag --nmae; did you mean name?");
    check(&["start"], "\"start\" is not a flag");
    check(&["--pre-vote", "false"], "write --pre-vote=false");
    let both =
        ["--listen-client-urls=http://x:1", "--advertise-client-urls=http://x:1", "--listen-peer-urls=http://x:1"];
    check(&both, "both have http://x:1");
    let both = [
        "--listen-client-urls=http://x:1",
        "--advertise-client-urls=http://x:1",
        "--listen-client-http-urls=http://x:1",
    ];
    check(&both, "--listen-client-urls and --listen-client-http-urls both have http://x:1");
    check(&["--cors=good.example"], "--cors: \"good.example\" is not the address of a web site");
    check(&["--cors=*,http://a.example/path"], "a path is not allowed");
    check(&["--listen-client-http-urls=https://x:1"], "--listen-client-http-urls: https://x:1 needs --cert-file");
    check(&["--name"], "--name needs a value");
    check(&["--listen-client-urls=http://a:1"], "--advertise-client-urls");
    check(&["--listen-client-urls=127.0.0.1:2379"], "--listen-client-urls: \"127.0.0.1:2379\" is not a URL");
    check(&["--listen-peer-urls=localhost:2380"], "is not a URL");
    check(&["--listen-peer-urls=http://x:1,"], "--listen-peer-urls: \"\" is not a URL");
    check(&["--listen-peer-urls=http://127.0.0.1"], "has no port");
    check(&["--listen-peer-urls=http://[::1]"], "has no port");
    check(&["--listen-peer-urls=http://127.0.0.1:99999"], "has port \"99999\"");
    check(&["--listen-peer-urls=tcp://x:1"], "has the scheme tcp");
    check(&["--listen-client-urls=unix://", "--advertise-client-urls=http://x:1"], "has no path");
    check(
        &["--listen-client-urls=unixs:///run/x", "--advertise-client-urls=http://x:1"],
        "unixs:///run/x needs --cert-file",
    );
    check(&["--listen-peer-urls=http://x:1/y"], "has a path");
    check(&["--listen-peer-urls=http://:1"], "has no host");
    check(&["--listen-peer-urls=http://::1:2380"], "without brackets");
    check(&["--listen-peer-urls=http://[::1:2380"], "only one bracket");
    check(&["--initial-cluster="], "--initial-cluster is empty");
    check(&["--initial-cluster=a"], "name=http://host:port");
    check(&["--initial-cluster=a=http://x:1,b=http://x:1"], "one URL twice");
    check(&["--heartbeat-interval=x"], "not a number");
    check(&["--heartbeat-interval=300"], "5 times");
    check(&["--initial-cluster-state=exiting"], "neither new nor existing");
    check(&["--log-level=loud"], "--log-level");
    check(&["--watch-progress-notify-interval=10"], "is not a duration");
    check(&["--log-outputs=syslog://x"], "neither a path nor a URL");
    check(
        &["--discovery-srv=a.test", "--initial-cluster=a=http://x:1"],
        "choose one of --initial-cluster and --discovery-srv",
    );
    check(&["--discovery-token=a"], "and --discovery-endpoints must be set");
}

/// Parses the flags of a member that uses TLS everywhere. The flags in `without` are left out, and those in `more` are
/// appended.
fn secured(without: &[&str], more: &[&str]) -> Result<Flags> {
    let all = [
        "--name=a",
        "--listen-client-urls=https://127.0.0.1:1",
        "--advertise-client-urls=https://a:1",
        "--listen-peer-urls=https://127.0.0.1:2",
        "--initial-advertise-peer-urls=https://a:2",
        "--initial-cluster=a=https://a:2,b=https://b:2",
        "--cert-file=c.pem",
        "--key-file=k.pem",
        "--trusted-ca-file=ca.pem",
        "--peer-cert-file=pc.pem",
        "--peer-key-file=pk.pem",
        "--peer-trusted-ca-file=pca.pem",
    ];
    let kept = all.iter().filter(|arg| !without.iter().any(|name| arg.starts_with(&format!("--{name}="))));
    parse(&kept.chain(more).copied().collect::<Vec<_>>(), &[])
}

#[test]
fn tls_flags_are_parsed() {
    let flags = secured(&[], &["--client-cert-auth", "--peer-client-cert-auth=true"]).unwrap();
    assert_eq!(flags.config.listen_peer_urls, ["https://127.0.0.1:2"]);
    assert_eq!(flags.config.initial_cluster[1].peer_urls, ["https://b:2"]);
    let (client, peer) = (&flags.tls.client, &flags.tls.peer);
    assert!(client.listens && peer.listens && !flags.tls.skip_address_check && flags.warnings.is_empty());
    let identity = client.identity.as_ref().unwrap();
    assert_eq!((identity.cert.flag.as_str(), identity.cert.path.to_str()), ("--cert-file", Some("c.pem")));
    assert_eq!(peer.trusted_ca.as_ref().unwrap().path.to_str(), Some("pca.pem"));
    assert!(secured(&[], &["--peer-skip-client-san-verification"]).unwrap().tls.skip_address_check);

    let named = parse(&[], &[("ETCD_TRUSTED_CA_FILE", "ca.pem")]).unwrap().tls;
    assert_eq!(named.client.trusted_ca.unwrap().flag, "ETCD_TRUSTED_CA_FILE");
    let plain = parse(&[], &[]).unwrap().tls;
    assert_eq!([plain.client, plain.peer], [ListenerFlags::default(), ListenerFlags::default()]);
}

#[test]
fn durations_are_written_as_in_go() {
    let keep_alive = |interval: &str, timeout: &str| {
        let [interval, timeout] = [("interval", interval), ("timeout", timeout)]
            .map(|(name, time)| format!("--grpc-keepalive-{name}={time}"));
        parse(&[&interval, &timeout], &[]).map(|flags| flags.config.keep_alive)
    };
    let [hours, seconds] = [|hours| Duration::from_secs(hours * 3_600), Duration::from_secs];
    assert_eq!(parse(&[], &[]).unwrap().config.keep_alive, KeepAlive { interval: hours(2), timeout: seconds(20) });
    let custom = KeepAlive { interval: seconds(5_430), timeout: Duration::from_millis(1_500) };
    assert_eq!(keep_alive("1h30m30s", "1s500ms"), Ok(custom));
    assert_eq!(keep_alive("1.5h30s", "1499999001ns"), Ok(custom));
    assert_eq!(keep_alive("0", "1s"), Ok(KeepAlive::DEFAULT));
    for wrong in ["", "5", "s", "1h2", "1x", "-s", "99999999999999999999s"] {
        let error = keep_alive(wrong, "1s").unwrap_err();
        assert!(error.contains("--grpc-keepalive-interval"), "{error}");
    }
}

#[test]
fn certificates_may_be_restricted() {
    let more = ["--client-crl-file=crl.der", "--peer-cert-allowed-cn=a, b", "--client-cert-allowed-hostname=c.example"];
    let flags = secured(&[], &more).unwrap().tls;
    let (client, peer) = (flags.client.restrictions, flags.peer.restrictions);
    assert_eq!(
        (client.revoked.unwrap().flag.as_str(), client.hosts),
        ("--client-crl-file", vec!["c.example".to_owned()])
    );
    assert_eq!((peer.revoked, peer.common_names), (None, vec!["a".to_owned(), "b".to_owned()]));
}

#[test]
fn a_port_may_serve_http_and_https() {
    let urls = "--listen-client-urls=http://127.0.0.1:1,https://127.0.0.1:1,http://127.0.0.1:3";
    let flags = secured(&["listen-client-urls"], &[urls]).unwrap();
    assert_eq!(flags.config.listen_client_urls, ["http://127.0.0.1:3", "http+https://127.0.0.1:1"]);
}

#[test]
fn an_empty_list_of_hosts_allows_none() {
    for (args, expected) in [(&["--host-whitelist="][..], &[""][..]), (&["--host-whitelist=*"], &["*"]), (&[], &["*"])]
    {
        assert_eq!(parse(args, &[]).unwrap().config.web.hosts, expected, "{args:?}");
    }
}

#[test]
fn http_urls_with_certificates_cause_a_warning() {
    let plain =
        ["--listen-client-urls=https://127.0.0.1:1,http://127.0.0.1:3", "--listen-peer-urls=http://127.0.0.1:2"];
    let more = [&plain[..], &["--client-cert-auth"]].concat();
    let flags = secured(&["listen-client-urls", "listen-peer-urls"], &more).unwrap();
    assert!(flags.tls.client.listens && !flags.tls.peer.listens);
    let warned = flags.warnings.iter().map(|warning| warning.rsplit(". ").next().unwrap()).collect::<Vec<_>>();
    assert_eq!(
        warned,
        ["Ignored key/cert files.", "Ignored client cert auth for this url.", "Ignored key/cert files."],
        "{:?}",
        flags.warnings
    );
    assert!(flags.warnings[..2].iter().all(|warning| warning.contains("client url http://127.0.0.1:3 is HTTP")));
    assert!(flags.warnings[2].contains("peer url http://127.0.0.1:2 is HTTP"));
    let flags = secured(&[], &["--listen-client-http-urls=http://127.0.0.1:4"]).unwrap();
    assert!(flags.warnings.len() == 1 && flags.warnings[0].contains("client url http://127.0.0.1:4 is HTTP"));
}

#[test]
fn errors_name_the_missing_tls_flag() {
    #[track_caller]
    fn check(without: &[&str], more: &[&str], parts: &[&str]) {
        let error = secured(without, more).unwrap_err();
        assert!(parts.iter().all(|part| error.contains(part)) && !error.contains('\n'), "{error}");
    }
    check(&["cert-file"], &[], &["--key-file needs --cert-file"]);
    check(&["peer-key-file"], &[], &["--peer-cert-file needs --peer-key-file"]);
    check(&["cert-file", "key-file"], &[], &["--listen-client-urls: https://127.0.0.1:1", "--cert-file", "--key-file"]);
    check(&["peer-cert-file", "peer-key-file"], &[], &["--listen-peer-urls", "--peer-cert-file"]);
    check(&["trusted-ca-file"], &["--client-cert-auth"], &["--client-cert-auth needs --trusted-ca-file"]);
    check(&["peer-trusted-ca-file"], &["--peer-client-cert-auth"], &["needs --peer-trusted-ca-file"]);
    check(&["peer-trusted-ca-file"], &[], &["the peer https://b:2", "--peer-trusted-ca-file"]);
    check(&[], &["--tls-min-version=TLS1.1"], &["--tls-min-version", "neither TLS1.2 nor TLS1.3"]);
    check(&[], &["--client-cert-auth=maybe"], &["--client-cert-auth", "neither true nor false"]);
    check(&["trusted-ca-file"], &["--client-crl-file=x"], &["--client-crl-file needs --trusted-ca-file"]);
    let auto = ["--peer-auto-tls", "--peer-cert-allowed-cn=a"];
    check(
        &["peer-cert-file", "peer-key-file"],
        &auto,
        &["--peer-cert-allowed-cn does not go together with --peer-auto-tls"],
    );
    let both = ["--peer-cert-allowed-cn=a", "--peer-cert-allowed-hostname=b"];
    check(&[], &both, &["--peer-cert-allowed-cn and --peer-cert-allowed-hostname"]);
}

#[test]
fn help_lists_every_flag_once() {
    let help = super::usage::text();
    let mut flags: Vec<_> = help.split_whitespace().filter_map(|word| word.strip_prefix("--")).collect();
    for name in ["discovery-proxy", "memory-mlock"] {
        assert!(flags.contains(&name), "{name}");
        assert!(find(name).is_none() && unsupported::find(name).is_some(), "{name}");
    }
    flags.retain(|name| unsupported::find(name).is_some());
    let count = flags.len();
    flags.sort();
    flags.dedup();
    assert_eq!(flags.len(), count);
    assert!(help.lines().all(|line| line.len() <= 120));
}
