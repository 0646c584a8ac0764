//! Tests of the forms in which people write histories: each is read as it is meant, or refused with advice.
use super::*;

/// Checks a file with this text, and returns the name of the verdict or the error message.
fn outcome(text: &str, order: Option<Order>) -> String {
    let checked = check_file("h", text, Options { order, ..Options::default() });
    checked.map_or_else(|error| error.to_string(), |(_, judgement)| name(&judgement.verdict).to_owned())
}

#[track_caller]
fn check(text: &str, begin: &str) {
    let outcome = outcome(text, None);
    assert!(outcome.starts_with(begin), "{outcome}\n{text}");
}

fn judgement(text: &str) -> Judgement {
    check_file("h", text, Options::default()).unwrap().1
}

/// Builds a history with one line for each operation. Each tuple has the client, the op, the value, and the time
/// fields.
fn whole(operations: &[(&str, &str, &str, &str)]) -> String {
    let line = |(client, op, value, times): &(&str, &str, &str, &str)| {
        format!(r#"{{"client":"{client}","op":"{op}","key":"k","value":"{value}","outcome":"ok",{times}}}"#) + "\n"
    };
    operations.iter().map(line).collect()
}

/// Builds a history with two writes, at times 10 to 20 and 30 to 40, and a read at `times` that returns the value of
/// the first write.
fn read_at(times: &str) -> String {
    let writes = [("ann", "put", "x", r#""call":10,"return":20"#), ("ann", "put", "y", r#""call":30,"return":40"#)];
    whole(&[("bob", "get", "x", times)]) + &whole(&writes)
}

#[test]
fn whole_operations_are_ordered_by_their_times() {
    check(&read_at(r#""call":41,"return":50"#), "violation");
    check(&read_at(r#""call":39.5,"return":50"#), "linearizable");
    check(&read_at(r#""call":1,"return":9"#), "violation");
    let tied = judgement(&read_at(r#""call":40,"return":50"#));
    assert!(tied.verdict == Verdict::Linearizable && tied.notes[0].contains("concurrent with it: 1"), "{tied:?}");
    let Verdict::Violation(violation) = judgement(&read_at(r#""call":41,"return":50"#)).verdict else { panic!() };
    let begin =
        "no order of the operations on key k explains line 1\n  wrong answer: client bob: get k -> \"x\" (line 1)";
    assert!(violation.to_string().starts_with(begin), "{violation}");
}

#[test]
fn a_whole_operation_may_have_failed_or_never_ended() {
    let with_write = |end: &str| {
        let write = format!(r#"{{"client":3,"op":"put","key":"k","value":"x","call":42{end}}}"#);
        read_at(r#""call":45,"return":50"#) + &write
    };
    check(&with_write(""), "linearizable");
    check(&with_write(r#","return":null,"outcome":"unknown""#), "linearizable");
    check(&with_write(r#","outcome":"fail""#), "violation");
    check(&with_write(r#","return":43"#), "h:4: expected a text in the field `outcome`");
    check(&with_write(r#","outcome":"ok""#), "h:4: expected times in `call` and `return`");
}

#[test]
fn whole_operations_without_times_need_an_order() {
    let numbered = |times: [&str; 3]| {
        whole(&[("ann", "put", "x", times[0]), ("ann", "put", "y", times[1]), ("bob", "get", "x", times[2])])
    };
    for times in [
        [r#""call":1"#, r#""call":2"#, r#""call":3"#],
        [r#""call":1,"return":1"#, r#""call":2,"return":2"#, r#""call":3,"return":3"#],
        [r#""call":1,"return":100"#, r#""call":2,"return":110"#, r#""call":3,"return":120"#],
        [r#""call":100,"return":5"#, r#""call":110,"return":5"#, r#""call":120,"return":5"#],
        [r#""call":1,"return":"ok""#, r#""call":2,"return":"ok""#, r#""call":3,"return":"x""#],
        [r#""start":1"#, r#""start":2"#, r#""start":3"#],
    ] {
        let error = outcome(&numbered(times), None);
        assert!(error.contains("in `call` and `return`") && error.contains("`--order lines`"), "{error}");
        assert_eq!(outcome(&numbered(times), Some(Order::Lines)), "violation");
    }
}

/// Builds a history with a call line and a return line for each operation. Each tuple has the client, the call number,
/// the op, the value, and the two times as JSON.
fn log(operations: &[(u8, u8, &str, &str, [&str; 2])]) -> String {
    let lines = |(client, call, op, value, [called, ended]): &(u8, u8, &str, &str, [&str; 2])| {
        format!(
            "{{\"client\":{client},\"call\":{call},\"op\":\"{op}\",\"key\":\"k\",\"value\":\"{value}\",\
             \"time\":{called}}}\n\
             {{\"return\":{call},\"outcome\":\"ok\",\"value\":\"{value}\",\"time\":{ended}}}\n"
        )
    };
    operations.iter().map(lines).collect()
}

#[test]
fn joined_logs_are_ordered_by_their_times() {
    let writer = log(&[(1, 1, "put", "x", ["10", "20"]), (1, 2, "put", "y", ["30", "40"])]);
    let joined = |value, times| writer.clone() + &log(&[(2, 1, "get", value, times)]);
    let right = joined("x", ["22", "24"]);
    check(&right, "linearizable");
    check(&right.replace("\"time\"", "\"Timestamp\""), "linearizable");
    check(&right.replace("{\"client\":2", "\u{feff}{\"client\":2"), "linearizable");
    check(&joined("y", ["22", "24"]), "violation");
    assert_eq!(outcome(&right, Some(Order::Lines)), "violation");
    assert_eq!(
        judgement(&right).notes,
        ["the time goes back in line 5, and the numbers of calls repeat, so these are logs that were joined"]
    );
    let as_text = |text: &str| with_times_as(&right, text);
    check(&as_text("\"2026-01-31T12:00:SSZ\""), "linearizable");
    check(&as_text("\"Jan 31 12:00:SS\""), "h:1: expected a time in each event, all numbers or all dates");
    check(&joined("x", ["22", "null"]), "h:6: expected a time in each event, as nothing else tells");
    check(&right.replace("\"time\"", "\"node\""), "h:5: expected no call with the id 1 again");
}

/// Rewrites each two-digit time as `form`, in which `SS` stands for the digits.
fn with_times_as(text: &str, form: &str) -> String {
    let with = |text: String, time: u8| {
        text.replace(&format!(":{time}}}"), &format!(":{}}}", form.replace("SS", &time.to_string())))
    };
    (10..60).fold(text.to_owned(), with)
}

#[test]
fn a_time_that_goes_back_within_a_log_is_an_error_only_if_it_matters() {
    let history = |value| {
        log(&[(2, 1, "put", "x", ["10", "20"]), (1, 2, "put", "y", ["30", "40"]), (2, 3, "get", value, ["22", "35"])])
    };
    check(&history("y"), "linearizable");
    check(&history("z"), "violation");
    check(
        &history("x"),
        "h:5: expected no time that goes back, as the history is not linearizable by its lines and lin",
    );
    assert_eq!(outcome(&history("x"), Some(Order::Time)), "linearizable");
    assert_eq!(outcome(&history("x"), Some(Order::Lines)), "violation");
    // With equal times, the lines decide the order.
    check(
        &log(&[(1, 1, "put", "x", ["1", "1"]), (1, 2, "put", "y", ["1", "1"]), (2, 3, "get", "x", ["1", "1"])]),
        "violation",
    );
}

#[test]
fn joined_logs_with_one_count_of_calls_cannot_be_told_from_clocks_that_differ() {
    let history =
        log(&[(1, 1, "put", "x", ["10", "20"]), (1, 2, "put", "y", ["30", "40"]), (2, 3, "get", "x", ["22", "24"])]);
    check(&history, "h:5: expected no time that goes back");
    assert_eq!(outcome(&history, Some(Order::Time)), "linearizable");
    // A duration in each return says nothing about the order.
    check(&log(&[(1, 1, "put", "x", ["null", "11"]), (2, 2, "get", "x", ["null", "6"])]), "linearizable");
}

#[test]
fn durations_and_numbers_of_calls_are_not_taken_for_times() {
    let stale = |clients: [&str; 3], times: [&str; 3]| {
        whole(&[
            (clients[0], "put", "x", times[0]),
            (clients[1], "put", "y", times[1]),
            (clients[2], "get", "x", times[2]),
        ])
    };
    let durations = [r#""call":0,"return":12"#, r#""call":1,"return":2"#, r#""call":4,"return":7"#];
    check(
        &stale(["ann"; 3], durations),
        "h:2: expected times of one clock in `call` and `return`, but a client begins",
    );
    let numbers = [r#""call":1,"return":100"#, r#""call":2,"return":110"#, r#""call":3,"return":120"#];
    check(
        &stale(["ann", "bob", "cy"], numbers),
        "h:2: expected times of one clock in `call` and `return`, but no operation",
    );
}

#[test]
fn joined_records_need_an_order_unless_they_have_an_index() {
    let records = "{:process 0, :type :invoke, :f :write, :value 1, :time 30}\n\
                   {:process 0, :type :ok, :f :write, :value 1, :time 40}\n\
                   {:process 1, :type :invoke, :f :read, :time 10}\n\
                   {:process 1, :type :ok, :f :read, :value nil, :time 20}\n";
    check(records, "h:3: expected no time that goes back");
    assert_eq!(outcome(records, Some(Order::Time)), "linearizable");
    check(&records.replace('}', ", :index 0}"), "violation");
}

#[test]
fn clients_may_have_names() {
    let stale = |writer: &str, reader: &str| {
        format!(
            "{writer} :invoke :write 1\n{writer} :ok :write 1\n{reader} :invoke :read nil\n{reader} :ok :read nil\n"
        )
    };
    check(&stale(":writer", "0"), "violation");
    check(&stale("\"w\"", ":r"), "violation");
    check(&stale(":nemesis", "0"), "linearizable");
    let records = "{:process :w, :type :invoke, :f :put, :key \"k\", :value \"x\"}\n\
                   {:process :w, :type :ok, :f :put, :key \"k\", :value \"x\"}\n\
                   {:process \"r 1\", :type :invoke, :f :get, :key \"k\"}\n\
                   {:process \"r 1\", :type :ok, :f :get, :key \"k\", :value \"\"}";
    check(records, "violation");
    check(
        "{\"client\":\"ann\",\"call\":\"a-1\",\"op\":\"get\",\"key\":\"k\"}\n{\"return\":\"a-1\",\"outcome\":\"ok\"}",
        "linearizable",
    );
}

#[test]
fn a_field_that_would_change_the_verdict_is_not_ignored() {
    let call = |fields: &str| format!("{{\"client\":1,\"call\":1,\"key\":\"k\",{fields}}}\n");
    let end = |fields: &str| format!("{{\"return\":1,\"outcome\":\"ok\"{fields}}}\n");
    check(
        &(call(r#""op":"get""#) + &end(r#","result":"x""#)),
        "h:2: expected the answer in the field `value` instead of `result`",
    );
    check(
        &(call(r#""op":"get","value":"x""#) + &end("")),
        "h:2: expected the answer in the field `value` of this line",
    );
    check(&call(r#""op":"cas","from":"x","value":"y""#), "h:1: expected the field `to` instead of `value`");
    check(&call(r#""op":"cas","old":"x","to":"y""#), "h:1: expected the field `from` instead of `old`");
    // The line of a call may have an `outcome`, too. The call still needs a return line, like any other.
    let repeats = call(r#""op":"get","outcome":"ok""#);
    check(&(repeats.clone() + &end("")), "linearizable");
    check(
        &(repeats.clone() + &end("") + &repeats.replace(":1", ":2")),
        "h:3: expected a line with the `return` of this call",
    );

    let read = |call: &str, end: &str| {
        format!("{{:process 0, :type :invoke, :f :read{call}}}\n{{:process 0, :type :ok, :f :read{end}}}")
    };
    check(&read("", ", :result 3"), "h:2: expected the answer in the field `:value` instead of `:result`");
    check(&read("", ", :key 7, :value nil"), "h:2: expected no `:key`");
    check(&read(", :value :x", ", :value [:x 3]"), "h:2: expected only the value that was read");
    check(&read("", ", :value nil, :value 3"), "h:2: expected the field `:value` only once");
    check(
        "0 :invoke :write x 1\n0 :ok :write x 1\n0 :invoke :read x\n0 :ok :read x 2\n",
        "h:4: expected only the value that was read",
    );
    let two = "0 :invoke :write 1\r0 :ok :write 1\r0 :invoke :read nil\r0 :ok :read 2\r";
    check(&decode("h", two.into()).unwrap(), "violation");
}

#[test]
fn a_history_with_nothing_to_decide_is_undecided() {
    #[track_caller]
    fn check(text: &str, reason: &str) {
        let verdict = judgement(text).verdict;
        assert!(matches!(&verdict, Verdict::Undecided { why } if why.starts_with(reason)), "{verdict:?}");
    }
    for empty in ["", " \n", "[]", "[{:process :nemesis, :type :info, :f :start}]"] {
        check(empty, "the history has no operation");
    }
    check("0 :invoke :read nil\n1 :invoke :write 1\n", "no operation has ended");
    check(r#"{"client":1,"call":1,"end":2,"op":"get","key":"k","status":"ok"}"#, "no operation has ended");
    check("0 :invoke :write 1\n0 :ok :write 1\n0 :invoke :read nil\n0 :info :read nil\n", "no read or compare-and-set");
    check("{:process 0, :type :invoke, :f :get, :key \"k\"}\n{:process 0, :type :fail, :f :get}", "no read");
}

#[test]
fn each_operation_is_counted_once() {
    let text = "0 :invoke :write [7 1]\n0 :ok :write [7 1]\n0 :invoke :read [8 nil]\n0 :ok :read [8 nil]\n\
                1 :invoke :cas [7 [2 3]]\n1 :fail :cas [7 [2 3]]\n1 :invoke :write [7 4]\n1 :info :write [7 4]\n\
                2 :invoke :read [7 nil]\n";
    let shown = "5 operations of 3 clients on 2 keys: 2 ok, 1 failed, 1 unknown, 1 without an end; 1 answer to check";
    assert_eq!(judgement(text).counts.to_string(), shown);
}
