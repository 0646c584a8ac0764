//! Members and tools resolve names as `resolv.conf(5)` says. Each test has a network and a name server of its own.
use detcd_tests::support::{binaries::tools, files, process};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use std::{fs, path::Path, time::Duration};

const BOUND: Duration = Duration::from_secs(180);
/// The shell code that every script of these tests begins with.
const BEGINNING: &str = r#"
    PATH=$TOOLS:$PATH
    ip link set lo up
    echo '127.0.0.1 localhost' >hosts
    echo 'hosts: files dns' >nsswitch.conf
    echo 'nameserver 127.0.0.1' >resolv.conf
    for file in hosts nsswitch.conf resolv.conf; do mount --bind $file /etc/$file; done
    trap '[ $? = 0 ] || tail ./*.log >&2' EXIT
    # Starts the name server with these arguments.
    names() {
      rm -f names.log
      python3 "$NAME_SERVER" "$@" >names.log 2>&1 &
      name_server=$!
      until grep -qs listening names.log; do kill -0 $name_server; sleep 0.05; done
    }
    stop() {
      kill $1
      wait $1 || true
    }
    # Starts a member that finds itself in the SRV records of a domain.
    member() {
      rm -f member.log
      etcd --name m1 --initial-advertise-peer-urls http://m1.etcd.example.test:2380 --discovery-srv "$1" 2>member.log &
      member=$!
      until grep -qs 'ready to serve client requests' member.log; do kill -0 $member; sleep 0.05; done
    }
    server=_etcd-server._tcp.etcd.example.test
    client=_etcd-client._tcp.etcd.example.test
    zone="m1.etcd.example.test=A:127.0.0.1 $server=SRV:0:m1.etcd.example.test:2380"
"#;

#[track_caller]
fn run_in(dir: &Path, script: &str) -> String {
    let mut command = process::sandbox(&format!("{BEGINNING}{script}"));
    command.current_dir(dir).env("TOOLS", tools());
    command.env("NAME_SERVER", concat!(env!("CARGO_MANIFEST_DIR"), "/support/net/name_server.py"));
    let output = process::run(command, "", BOUND);
    assert_eq!(output.code, Some(0), "{}{}", output.stdout, output.stderr);
    output.stdout
}

#[track_caller]
fn run(script: &str) -> String {
    run_in(files::temp_dir().path(), script)
}

/// Checks that DNS discovery of `domain` works, both for a new member and for `etcdctl`, if `resolv.conf` contains
/// `settings`.
#[track_caller]
fn assert_found(settings: &str, domain: &str) {
    let printed = run(&format!(
        "printf '{settings}' >resolv.conf
        names $zone $client=SRV:0:m1.etcd.example.test:2379
        member {domain}
        etcdctl --discovery-srv {domain} --command-timeout 60s member list"
    ));
    assert!(printed.contains("m1, http://m1.etcd.example.test:2380"), "{printed}");
}

#[test]
#[cfg_attr(any(no_network, no_python), ignore = "needs network namespaces and Python")]
fn a_domain_is_completed_by_the_search_list() {
    assert_found(r"nameserver 127.0.0.1\nsearch other.test example.test\noptions ndots:5\n", "etcd");
}

#[test]
#[cfg_attr(any(no_network, no_python), ignore = "needs network namespaces and Python")]
fn a_comment_may_follow_the_name_server() {
    assert_found(r"; first\nnameserver 127.0.0.1 # this machine\n", "etcd.example.test.");
}

#[test]
#[cfg_attr(any(no_network, no_python), ignore = "needs network namespaces and Python")]
fn this_machine_is_asked_if_no_name_server_is_named() {
    assert_found("", "etcd.example.test");
}

#[test]
#[cfg_attr(any(no_network, no_python), ignore = "needs network namespaces and Python")]
fn a_lost_question_is_repeated() {
    run("echo 'options timeout:2' >>resolv.conf
        names --lose $server $zone
        member etcd.example.test
        grep 'lost a question' names.log");
}

#[test]
#[cfg_attr(any(no_network, no_python), ignore = "needs network namespaces and Python")]
fn records_come_by_priority_also_if_they_do_not_fit_into_a_datagram() {
    let printed =
        run("names $zone $(for n in {20..1}; do echo $client=SRV:$n:m1.etcd.example.test:$((3000 + n)); done)
        etcd gateway start --discovery-srv etcd.example.test --insecure-discovery 2>gateway.log &
        until grep -s 'ready to proxy' gateway.log; do kill -0 $!; sleep 0.05; done
        etcdctl --discovery-srv other.test get key 2>&1 || true");
    let positions = Vec::from_iter((3001..=3020).map(|port| printed.find(&format!("m1.etcd.example.test:{port}"))));
    assert!(positions[0].is_some() && positions.is_sorted(), "{printed}");
    assert!(printed.contains("lookup _etcd-client._tcp.other.test: no such host"), "{printed}");
}

#[test]
#[cfg_attr(any(no_network, no_python), ignore = "needs network namespaces and Python")]
fn a_record_with_a_dot_as_its_target_names_no_host() {
    let printed = run("names $zone $server=SRV:0:.:2380 $client=SRV:0:.:2379
        member etcd.example.test
        etcdctl --discovery-srv etcd.example.test get key 2>&1 || true");
    assert!(printed.contains("lookup _etcd-client._tcp.etcd.example.test: no such host"), "{printed}");
}

/// A member must start without DNS, because the name servers may store their records in this very cluster.
#[test]
#[cfg_attr(any(no_network, no_python), ignore = "needs network namespaces and Python")]
fn a_member_with_data_does_not_wait_for_name_servers_that_are_down() {
    run("names $zone
        member etcd.example.test
        stop $member
        stop $name_server
        echo 'options timeout:30 attempts:5' >>resolv.conf
        names --silent
        member etcd.example.test
        grep 'ignored the flags for a first start' member.log");
}

/// In Kubernetes, a pod's address can have several DNS names, one for each service that selects the pod.
#[test]
#[cfg_attr(any(no_network, no_python), ignore = "needs network namespaces and Python")]
fn a_wildcard_in_the_certificate_of_a_peer_may_match_any_name_of_its_address() {
    let dir = files::temp_dir();
    let mut params = CertificateParams::new([]).expect("there are no names to reject");
    params.distinguished_name.push(DnType::CommonName, "ca");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("entropy")).expect("a certificate");
    let key = KeyPair::generate().expect("entropy");
    let params = CertificateParams::new(["*.peers.test".to_owned()]).expect("a valid name");
    let certificate = params.signed_by(&key, &ca).expect("a certificate");
    for (name, text) in [("ca.pem", ca.pem()), ("peer.pem", certificate.pem()), ("key.pem", key.serialize_pem())] {
        fs::write(dir.path().join(name), text).expect("a file");
    }
    let script = "echo -n >hosts
        names m{1,2}.peers.test=A:127.0.0.1 1.0.0.127.in-addr.arpa=PTR:m1.{clients,peers}.test
        for n in 1 2; do
          etcd --name m$n --initial-cluster m1=https://m1.peers.test:1380,m2=https://m2.peers.test:2380 \\
            --listen-peer-urls https://127.0.0.1:${n}380 --initial-advertise-peer-urls https://m$n.peers.test:${n}380 \\
            --{listen,advertise}-client-urls=http://127.0.0.1:${n}379 \\
            --peer-cert-file peer.pem --peer-key-file key.pem --peer-trusted-ca-file ca.pem 2>m$n.log &
        done
        etcdctl --dial-timeout 60s --command-timeout 60s put key value";
    assert_eq!(run_in(dir.path(), script), "OK\n");
}
