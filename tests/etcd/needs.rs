//! A plain `cargo test` must pass without etcd, so it ignores each test that needs etcd (see `tests/probes.rs`).
use regex::Regex;
use std::{
    fs,
    path::{Path, PathBuf},
    sync::LazyLock,
};

const FINDS_ETCD: &str = concat!("ReferenceEtcd::", "find()");

/// A function in the tests' source, with its attributes. The function's end is easy to find, because rustfmt indents
/// the closing brace like the function's first line.
struct Function {
    file: PathBuf,
    name: String,
    attributes: String,
    /// Whether another file can call the function by its name alone.
    is_shared: bool,
    /// The source text after the function's name.
    body: String,
}

impl Function {
    /// Returns the function's return type.
    fn returns(&self) -> Option<&str> {
        self.body.lines().next()?.split_once("-> ")?.1.strip_suffix(" {")
    }
}

fn functions(file: &Path, text: &str) -> Vec<Function> {
    static HEAD: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"(?m)^((?: *#\[[^\]]*\]\n)*)( *)(?:pub(?:\(\w+\))? )?(?:async )?fn (\w+)").expect("a valid pattern")
    });
    let function = |head: regex::Captures| {
        let rest = &text[head.get(0).expect("the match").end()..];
        let body = rest.split(&format!("\n{}}}", &head[2])).next().unwrap_or_default().to_owned();
        Function {
            file: file.to_owned(),
            name: head[3].to_owned(),
            attributes: head[1].to_owned(),
            is_shared: head[2].is_empty() && (head[0].contains("pub ") || file.ends_with("mod.rs")),
            body,
        }
    };
    HEAD.captures_iter(text).map(function).collect()
}

fn functions_below(path: &Path) -> Vec<Function> {
    if path.is_dir() {
        let entries = fs::read_dir(path).expect("a directory");
        entries.flat_map(|entry| functions_below(&entry.expect("an entry").path())).collect()
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        functions(path, &fs::read_to_string(path).expect("a text"))
    } else {
        Vec::new()
    }
}

/// Returns whether `caller` calls `callee`, judging by names only. A function in the caller's own file hides functions
/// of the same name in other files.
fn calls(caller: &Function, callee: &Function, all: &[Function]) -> bool {
    let name = &callee.name;
    let is_plain_call = |(at, _): (usize, &str)| caller.body[..at].ends_with([' ', '(', '&']);
    let is_hidden = || all.iter().any(|other| other.file == caller.file && other.name == *name);
    let is_plain = caller.body.match_indices(&format!("{name}(")).any(is_plain_call);
    let is_by_type = callee.returns().is_some_and(|made| caller.body.contains(&format!("{made}::{name}(")));
    is_by_type || is_plain && (caller.file == callee.file || callee.is_shared && !is_hidden())
}

/// Returns the tests that use etcd, directly or through other functions, but that a plain `cargo test` would run.
fn unmarked(all: &[Function]) -> Vec<String> {
    let (mut users, mut others): (Vec<_>, Vec<_>) = all.iter().partition(|function| function.body.contains(FINDS_ETCD));
    let is_test = |function: &Function| function.attributes.contains("#[test]");
    let mut next = 0;
    while let Some(&callee) = users.get(next) {
        if !is_test(callee) {
            users.extend(others.extract_if(.., |caller| calls(caller, callee, all)));
        }
        next += 1;
    }
    let is_marked = |test: &Function| ["quick", "#[ignore"].iter().any(|mark| test.attributes.contains(mark));
    users.retain(|function| is_test(function) && !is_marked(function));
    users.iter().map(|test| format!("{}: {}", test.file.display(), test.name)).collect()
}

/// etcd is installed in CI, so without this test a missing `ignore` attribute would go unnoticed there.
#[test]
fn every_test_that_uses_etcd_is_ignored_without_it() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let all: Vec<_> = ["daemon", "etcd", "sim"].iter().flat_map(|dir| functions_below(&tests.join(dir))).collect();
    assert!(all.iter().any(|function| function.body.contains(FINDS_ETCD)), "no test calls {FINDS_ETCD}");
    let unmarked = unmarked(&all).join("\n");
    let mark = r#"#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]"#;
    assert!(unmarked.is_empty(), "put {mark} before these tests:\n{unmarked}");
}

#[test]
fn a_use_of_etcd_is_found_through_other_functions() {
    let text = format!(
        "fn etcd() {{\n    {FINDS_ETCD};\n}}\nfn start() {{\n    etcd();\n}}\n#[test]\nfn a() {{\n    start();\n}}\n\
         #[test]\n#[cfg_attr(quick, ignore)]\nfn b() {{\n    start();\n}}\n#[test]\nfn c() {{\n    restart();\n}}\n"
    );
    assert_eq!(unmarked(&functions(Path::new("x.rs"), &text)), ["x.rs: a"]);
}
