//! Tests the answers to questions that people ask about etcd in public. The scripts in `questions/` contain the
//! commands exactly as those answers give them, so each script runs on etcd's default ports in its own network
//! namespace.
use detcd_tests::support::{binaries::tools, files, process};
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

const ANSWER_BOUND: Duration = Duration::from_secs(120);

fn dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("ecosystem/questions")
}

/// Runs a script, with the binary under test as `etcd`, `etcdctl` and `etcdutl`.
fn ask(question: &str) {
    let home = files::temp_dir();
    let script = format!(". {}/begin.sh; . {0}/{question}.sh", dir().display());
    let mut command = process::sandbox(&script);
    let path = std::env::var("PATH").expect("a PATH");
    command.env("PATH", format!("{}:{path}", tools().display())).current_dir(home.path());
    let output = process::run(command, "", ANSWER_BOUND);
    assert_eq!(output.code, Some(0), "{question}:\n{}\n{}", output.stdout, output.stderr);
}

macro_rules! questions {
    ($($test:ident: $script:literal $(unless $missing:ident)?,)*) => {
        $(#[test]
        #[cfg_attr(any(no_network $(, $missing)?), ignore = "needs user namespaces and ip; some questions also curl or OpenSSL 3")]
        fn $test() {
            ask($script);
        })*

        #[test]
        fn every_question_is_asked() {
            let mut scripts: Vec<_> = fs::read_dir(dir()).expect("the scripts").map(|file| file.unwrap().file_name()).collect();
            scripts.retain(|script| script != "begin.sh");
            scripts.sort();
            assert_eq!(scripts, [$(concat!($script, ".sh")),*]);
        }
    };
}

questions! {
    how_do_i_list_all_keys: "all-keys",
    what_does_cluster_id_mismatch_mean: "cluster-id-mismatch",
    how_do_i_use_curl: "curl" unless no_curl,
    how_do_i_put_a_key_with_a_ttl: "expiring-keys",
    why_does_the_database_grow: "growing-database",
    how_do_i_store_large_values: "large-request",
    why_was_a_member_bootstrapped_already: "lost-data-directory",
    how_do_i_recover_without_a_quorum: "lost-quorum",
    how_do_i_change_the_address_of_a_member: "new-address",
    how_do_i_reach_etcd_from_another_host: "remote-access",
    how_do_i_restore_a_whole_cluster_at_once: "restore-cluster",
    how_do_i_restore_three_members: "restore-three-members",
    what_if_the_database_space_is_exceeded: "space-exceeded",
    the_usual_lines_of_cron_run: "usual-cron" unless no_openssl,
    the_usual_lines_of_kubernetes_run: "usual-kubernetes" unless no_openssl,
    the_usual_lines_of_patroni_run: "usual-patroni",
}
