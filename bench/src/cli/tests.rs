use super::*;

fn parse_words(words: &str) -> Result<Command, Failure> {
    parse(std::iter::once("detcd-bench").chain(words.split_whitespace()).map(OsString::from))
}

#[test]
fn an_error_is_one_line() {
    #[track_caller]
    fn check(words: &str, expected: &str) {
        match parse_words(words) {
            Err(Failure::Usage(line)) => assert_eq!(line, format!("{expected}; see 'detcd-bench --help'")),
            other => panic!("{other:?}"),
        }
    }
    check("", "no subcommand");
    check("race", "unrecognized subcommand 'race'");
    check("load --workload put", "the following required arguments were not provided: --endpoints <HOST:PORT,...>");
    check(
        "load --workload put --endpoints a:1 --total 5 --seconds 5",
        "the argument '--total <TOTAL>' cannot be used with '--seconds <SECONDS>'",
    );
    check(
        "load --workload sit --endpoints a:1",
        "invalid value 'sit' for '--workload <WORKLOAD>' [possible values: put, get, serializable-get, range, txn, \
         mixed, lease-grant, keep-alive, kubernetes, watch-fan-out]",
    );
    check(
        "load --workload put --endpoints nowhere",
        "invalid value 'nowhere' for '--endpoints <HOST:PORT,...>': expected host:port",
    );
    check(
        "load --workload put --endpoints a:1 --clients 0",
        "invalid value '0' for '--clients <CLIENTS>': 0 is not in 1..=100000",
    );
    check("compare", "the following required arguments were not provided: --competitor <NAME=PATH>");
    check("compare --competitor etcd", "invalid value 'etcd' for '--competitor <NAME=PATH>': expected NAME=PATH");
    check(
        "compare --competitor a=b --rows put-many",
        "invalid value 'put-many' for '--rows <ROW,...>': 'many' is not a number of clients",
    );
}

#[test]
fn repeated_names_and_rows_are_errors() {
    let same_name = parse_words("compare --competitor a=b --competitor a=c").unwrap_err().to_string();
    assert_eq!(same_name, "two competitors have the name 'a'; give each --competitor its own name");
    let same_row = parse_words("compare --competitor a=b --rows put-1,put-1").unwrap_err().to_string();
    assert_eq!(same_row, "--rows has 'put-1' twice; leave one out");
}

#[test]
fn rows_are_parsed_as_they_are_printed() {
    #[track_caller]
    fn check(text: &str, expected: Result<Row, &str>) {
        assert_eq!(text.parse::<Row>().as_ref().map_err(String::as_str), expected.as_ref().map_err(|line| *line));
        if let Ok(row) = expected {
            assert_eq!(row.to_string(), text);
        }
    }
    check("memory", Ok(Row::Memory));
    check("put-1000", Ok(Row::Load { workload: Workload::Put, clients: 1000, watched: false }));
    check("put-1-watched", Ok(Row::Load { workload: Workload::Put, clients: 1, watched: true }));
    check("serializable-get-1", Ok(Row::Load { workload: Workload::SerializableGet, clients: 1, watched: false }));
    check("watch-fan-out-9", Ok(Row::Load { workload: Workload::WatchFanOut, clients: 9, watched: false }));
    check("put", Err("expected WORKLOAD-CLIENTS or memory"));
    check("fly-1", Err("there is no workload 'fly'"));
    check("put-0", Err("'0' is not a number of clients"));
}

#[test]
fn the_number_of_connections_depends_on_the_clients() {
    #[track_caller]
    fn check(words: &str, expected: u32) {
        match parse_words(&format!("load --workload put --endpoints a:1,b:1,c:1 {words}")) {
            Ok(Command::Load(options)) => assert_eq!(options.plan.connections, expected),
            other => panic!("{other:?}"),
        }
    }
    check("--clients 1", 3);
    check("--clients 50", 50);
    check("--clients 1000", 100);
    check("--clients 1000 --connections 7", 7);
}

#[test]
fn a_run_with_a_total_has_no_warm_up_by_default() {
    #[track_caller]
    fn check(words: &str, until: Until, warmup_s: u64) {
        match parse_words(&format!("load --workload put --endpoints a:1 {words}")) {
            Ok(Command::Load(options)) => {
                assert_eq!(options.plan.until, until);
                assert_eq!(options.plan.warmup.as_secs(), warmup_s);
            }
            other => panic!("{other:?}"),
        }
    }
    check("", Until::Elapsed(Duration::from_secs(5)), 1);
    check("--total 9", Until::Total(9), 0);
    check("--total 9 --warmup-seconds 2", Until::Total(9), 2);
}

#[test]
fn help_is_not_an_error() {
    assert!(matches!(parse_words("--help"), Ok(Command::Help(text)) if text.contains("compare")));
    assert!(matches!(parse_words("load --help"), Ok(Command::Help(text)) if text.contains("--endpoints")));
}
