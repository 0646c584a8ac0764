//! Tests the ways in which real installations use etcd. The scripts are in `tests/ecosystem/installations`, and each
//! must also pass with etcd.
mod log;
mod profiles;
mod raft_flags;
mod websockets;

use detcd_tests::support::{ReferenceEtcd, binaries::tools, files, process};
use std::{env, path::Path, time::Duration};

const BOUND: Duration = Duration::from_secs(240);

fn install(script: &str) {
    let reference = ReferenceEtcd::find();
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("ecosystem/installations");
    for programs in [tools(), reference.etcd().parent().expect("a directory").to_owned()] {
        let home = files::temp_dir();
        let mut command = process::sandbox(&format!(". {0}/begin.sh; . {0}/{script}.sh", dir.display()));
        command.env("PATH", format!("{}:{}", programs.display(), env::var("PATH").expect("a PATH")));
        command.env("REFERENCE", reference.etcd()).current_dir(home.path());
        let output = process::run(command, "", BOUND);
        assert_eq!(output.code, Some(0), "with {}:\n{}\n{}", programs.display(), output.stdout, output.stderr);
    }
}

#[test]
#[cfg_attr(any(quick, no_network), ignore = "needs etcd, user namespaces and ip")]
fn bitnamis_script_starts_restarts_and_replaces_a_pod() {
    install("bitnami");
}

#[test]
#[cfg_attr(any(quick, no_network, no_openssl), ignore = "needs etcd, user namespaces, ip and OpenSSL 3")]
fn openshifts_command_line_runs() {
    install("openshift");
}

#[test]
#[cfg_attr(any(quick, no_network), ignore = "needs etcd, user namespaces and ip")]
fn members_find_each_other_by_srv_records_and_by_a_registry() {
    install("discovery");
}

#[test]
#[cfg_attr(any(quick, no_network, no_openssl), ignore = "needs etcd, user namespaces, ip and OpenSSL 3")]
fn peers_talk_over_unix_sockets() {
    install("unix-sockets");
}

#[test]
#[cfg_attr(any(quick, no_network, no_veth), ignore = "needs etcd, user namespaces, and ip with veth")]
fn a_member_on_all_addresses_advertises_that_of_the_default_route() {
    install("all-addresses");
}

#[test]
#[cfg_attr(any(quick, no_network, no_veth, no_openssl), ignore = "needs etcd, user namespaces, veth and OpenSSL 3")]
fn members_and_tools_call_link_local_addresses_through_their_zone() {
    install("link-local");
}

#[test]
#[cfg_attr(any(quick, no_network), ignore = "needs etcd, user namespaces and ip")]
fn etcdctl_chooses_and_calls_a_proxy_as_go_does() {
    install("proxies");
}
