//! The JSON gateway and the pages for monitoring, over HTTP/1.1.
use super::{Difference, Transcript, compare, head_lines, without_random_spaces};
use detcd_tests::support::{
    ReferenceEtcd,
    clients::auth,
    net::http::{self, Site},
};

const DIFFERENCES: &[Difference] = &[
    Difference { cases: "GET /metrics", lines: &["body"], reason: "`monitoring` compares the series" },
    Difference { cases: "GET /debug/vars", lines: &["body"], reason: "most variables are about Go" },
    Difference {
        cases: "GET /metrics",
        lines: &["Content-Length", "Transfer-Encoding", "Content-Encoding"],
        reason: "the metrics have a length, and are not compressed",
    },
    Difference {
        cases: "GET /debug/vars",
        lines: &["Content-Length", "Transfer-Encoding"],
        reason: "the variables have a length",
    },
    Difference {
        cases: "POST /v3/kv/range long",
        lines: &["Content-Length", "Transfer-Encoding", "chunk"],
        reason: "a long answer has a length, too",
    },
    Difference {
        cases: "POST /v3/maintenance/snapshot",
        lines: &["Content-Length", "Transfer-Encoding", "chunk"],
        reason: "a stream that fails at once has a length",
    },
    Difference { cases: "GET /nothing", lines: &["Access-Control"], reason: "web sites may call only known paths" },
    Difference { cases: "GET //", lines: &["Access-Control", "Content-", "text"], reason: "a redirect is bare" },
    Difference { cases: "POST //", lines: &["Access-Control"], reason: "web sites may not follow a redirect" },
    Difference { cases: "POST /v3/kv/put no JSON", lines: &["text"], reason: "the error names the field" },
];

struct Talk<'a> {
    site: &'a Site,
    transcript: Transcript,
}

impl Talk<'_> {
    /// Sends a request, and adds the answer to the transcript. `case` begins with the method and the path. Any further
    /// words in it only name the case.
    fn ask(&mut self, case: &str, headers: &[(&str, &str)], body: &str) {
        let line = Vec::from_iter(case.split(' ').take(2)).join(" ");
        let answer = http::send_for_bytes(self.site, &line, headers, body).expect(case);
        let answer = String::from_utf8_lossy(&answer);
        let (head, body) = answer.split_once("\r\n\r\n").expect(case);
        let length = format!("Content-Length: {}\r\n", body.len());
        let head = format!("{head}\r\n").replace(&length, "Content-Length: that of the body\r\n");
        let mut lines = head_lines(&head);
        if !line.starts_with("GET /metrics") && !line.starts_with("GET /debug") {
            lines.extend(body_lines(&head, body));
        } else {
            lines.push(format!("body of {} bytes", body.len()));
        }
        self.transcript.push((case.to_owned(), lines));
    }
}

/// Returns the lines of the transcript for a body: one for each chunk, if it is chunked, and then one with the whole
/// text.
fn body_lines(head: &str, body: &str) -> Vec<String> {
    // Treat both messages for an expired deadline as equal. Which one etcd sends depends on whether its gateway or its
    // server notices the deadline first.
    let text = |text: &str| {
        let reset = "stream terminated by RST_STREAM with error code: CANCEL";
        without_random_spaces(&text.replace(reset, "context deadline exceeded"))
    };
    if !head.to_lowercase().contains("transfer-encoding: chunked") {
        return vec![format!("text {}", text(body))];
    }
    let chunks = http::chunks(body).expect("chunks");
    // Ignore line ends, because after a long message Go sends the newline in a separate chunk.
    let messages = chunks.iter().map(|chunk| chunk.trim_end()).filter(|chunk| !chunk.is_empty());
    let mut lines = Vec::from_iter(messages.map(|message| format!("chunk {}", text(message))));
    lines.push(format!("text {}", text(&chunks.concat())));
    lines
}

fn pages(talk: &mut Talk) {
    for case in [
        "GET /health",
        "GET /health?serializable=true",
        "POST /health",
        "OPTIONS /health",
        "HEAD /health",
        "GET /livez",
        "GET /livez?verbose",
        "GET /readyz",
        "GET /readyz/non_learner?verbose",
        "PUT /readyz",
        "GET /version",
        "POST /version",
        "GET /debug/vars",
        "POST /debug/vars",
        "GET /metrics",
        "GET /nothing",
        "GET //health?serializable=true",
        "POST //v3/kv/range",
    ] {
        talk.ask(case, &[], "");
    }
    talk.ask("GET /metrics for Prometheus", &[("Accept-Encoding", "gzip")], "");
}

fn gateway(talk: &mut Talk) {
    let long = format!(r#"{{"key":"bG9uZw==","value":"{}"}}"#, "eHh4".repeat(100_000));
    let txn = r#"{"success":[{"request_put":{"key":"aw==","prev_kv":true}},{"request_range":{"key":"aw=="}}]}"#;
    for (case, body) in [
        ("POST /v3/kv/put", r#"{"key":"aw==","value":"+/8="}"#),
        ("POST /v3/kv/put long", &long),
        ("POST /v3/kv/range", r#"{"key":"aw=="}"#),
        ("POST /v3beta/kv/range", r#"{"key":"aw=="}"#),
        ("POST /v3/kv/range long", r#"{"key":"bG9uZw=="}"#),
        ("POST /v3/kv/txn", txn),
        ("POST /v3/kv/deleterange", r#"{"key":"aw==","prev_kv":true}"#),
        ("POST /v3/lease/grant", r#"{"ID":7,"TTL":600}"#),
        ("POST /v3/lease/keepalive", r#"{"ID":7}"#),
        ("POST /v3/lease/revoke", r#"{"ID":1}"#),
        ("POST /v3/cluster/member/list", "{}"),
        ("POST /v3/auth/role/add", r#"{"name":"<\u00e9 & \"\t\u2028>"}"#),
        ("POST /v3/auth/role/list", "{}"),
        ("POST /v3/kv/put no JSON", r#"{"key":7}"#),
        ("POST /v3/nothing", "{}"),
        ("GET /v3/kv/range", ""),
        ("OPTIONS /v3/kv/range", ""),
    ] {
        talk.ask(case, &[], body);
    }
    for (name, key) in [("short", "aw=="), ("long", "bG9uZw==")] {
        let create = format!(r#"{{"create_request":{{"key":"{key}","start_revision":1,"prev_kv":true}}}}"#);
        talk.ask(&format!("POST /v3/watch {name}"), &[("Grpc-Timeout", "3S")], &create);
    }
}

fn errors(talk: &mut Talk) {
    talk.ask("POST /v3/maintenance/alarm", &[], r#"{"action":"ACTIVATE","memberID":1,"alarm":"NOSPACE"}"#);
    talk.ask("GET /health with an alarm", &[], "");
    talk.ask("POST /v3/maintenance/alarm", &[], r#"{"action":"DEACTIVATE","memberID":1,"alarm":"NOSPACE"}"#);
    auth::enable(talk.site);
    let wrong = [("Authorization", "wrong.1")];
    talk.ask("POST /v3/kv/range without a token", &[], r#"{"key":"aw=="}"#);
    talk.ask("POST /v3/kv/range with a wrong token", &wrong, r#"{"key":"aw=="}"#);
    talk.ask("POST /v3/maintenance/snapshot with a wrong token", &wrong, "{}");
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn answers_have_the_headers_and_chunks_of_etcd() {
    let talk = |site: &Site| {
        let mut talk = Talk { site, transcript: Vec::new() };
        pages(&mut talk);
        gateway(&mut talk);
        errors(&mut talk);
        talk.transcript
    };
    compare(&ReferenceEtcd::find(), talk, DIFFERENCES);
}
