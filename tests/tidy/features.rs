//! Checks that building the daemon and the simulator after `cargo test` compiles no further library.
use super::source::TREE;
use std::{collections::BTreeSet, env, process::Command};

#[test]
fn tests_build_each_library_with_the_features_of_a_plain_build() {
    let (plain, tested) = (libraries("normal"), libraries("normal,dev"));
    let again: Vec<_> = plain.difference(&tested).collect();
    assert!(again.is_empty(), "a dev-dependency adds features to these; add them in tests/Cargo.toml: {again:#?}");
}

/// Runs `cargo tree --edges` with these kinds of dependencies. Returns a line for each package, with its enabled
/// features.
fn libraries(edges: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["tree", "--locked", "--prefix=none", "--format={p} {f}", "--edges=no-proc-macro", "--edges", edges]);
    let output = cargo.current_dir(&TREE.root).output().expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}
