//! Tests that the files in `deploy/` can start a member. The tests change nothing in them except addresses and paths.
mod containers;
mod images;

use detcd_tests::support::{
    Certificates,
    binaries::detcd,
    files, free_port,
    net::http::{self, Site},
    process::Process,
};
use serde_json::Value;
use std::{
    fs,
    net::SocketAddr,
    os::unix::net::UnixDatagram,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};
use tempfile::TempDir;

const START_BOUND: Duration = Duration::from_secs(20);

/// Each file in `deploy/` is written for a production machine. These addresses and files stand in for that machine.
struct Machine {
    client: SocketAddr,
    peer: SocketAddr,
    metrics: SocketAddr,
    certificates: Arc<Certificates>,
    dir: TempDir,
}

impl Machine {
    fn new() -> Machine {
        let [client, peer, metrics] = [(); 3].map(|()| free_port());
        Machine { client, peer, metrics, certificates: Certificates::make(), dir: files::temp_dir() }
    }

    /// Reads a file in `deploy/`, and replaces its addresses and paths with those of this machine.
    fn read(&self, name: &str) -> String {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy").join(name);
        let mut text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let (Certificates { ca, member, .. }, pki) = (&*self.certificates, "/etc/kubernetes/pki/etcd");
        for (file, to) in [
            ("ca.crt", ca),
            ("server.crt", &member.cert),
            ("peer.crt", &member.cert),
            ("server.key", &member.key),
            ("peer.key", &member.key),
        ] {
            text = text.replace(&format!("{pki}/{file}"), &to.display().to_string());
        }
        for (port, address) in [(2379, self.client), (2380, self.peer), (2381, self.metrics)] {
            text = text.replace(&port.to_string(), &address.port().to_string());
        }
        // Any address in 127.0.0.0/8 works on loopback.
        text = text.replace("10.0.0.10", "127.0.0.2").replace("0.0.0.0", "127.0.0.1");
        text.replace("/var/lib/etcd", &self.data_dir())
            .replace("--data-dir /etcd", &format!("--data-dir {}", self.data_dir()))
    }

    fn data_dir(&self) -> String {
        self.dir.path().join("data").display().to_string()
    }

    /// Returns the path of the member's log, which every failure message includes.
    fn log(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    fn spawn(&self, args: &[&str], env: &[(&str, &str)]) -> Process {
        let mut command = Command::new(detcd());
        command.args(args).envs(env.iter().copied()).stderr(fs::File::create(self.log()).expect("a file"));
        Process::spawn(command).expect("the daemon starts")
    }

    /// Waits until a request for this path succeeds.
    fn wait(&self, site: impl Into<Site>, path: &str) {
        let (site, begun) = (site.into(), Instant::now());
        loop {
            let answer = http::get(&site, path);
            if answer.as_ref().is_ok_and(|answer| answer.status == 200) {
                return;
            }
            let log = fs::read_to_string(self.log()).unwrap_or_default();
            assert!(begun.elapsed() < START_BOUND, "{path}: {answer:?}\n{log}");
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Returns the member's client address, with TLS settings that present a client certificate.
    fn secure(&self) -> Site {
        let config = self.certificates.client_config(Some(&self.certificates.client));
        Site { address: self.client, tls: Some(config) }
    }
}

fn yaml(text: &str) -> Value {
    serde_saphyr::from_str(text).expect("valid YAML")
}

fn texts(value: &Value) -> Vec<&str> {
    value.as_array().expect("a list").iter().map(|item| item.as_str().expect("a text")).collect()
}

#[test]
fn the_manifest_of_kubeadm() {
    let machine = Machine::new();
    let manifest = yaml(&machine.read("kubeadm-etcd.yaml"));
    let container = &manifest["spec"]["containers"][0];
    let _member = machine.spawn(&texts(&container["command"])[1..], &[]);
    for probe in ["startupProbe", "readinessProbe", "livenessProbe"] {
        let request = &container[probe]["httpGet"];
        assert_eq!(request["port"], container["ports"][0]["name"]);
        assert_eq!(container["ports"][0]["containerPort"], machine.metrics.port());
        // With the default timeout of one second, the kubelet would kill a member that is only busy.
        assert_eq!(container[probe]["timeoutSeconds"], 15);
        machine.wait(machine.metrics, request["path"].as_str().expect("a path"));
    }
    machine.wait(machine.secure(), "/health");
}

#[test]
fn the_unit_of_systemd() {
    let machine = Machine::new();
    let unit = machine.read("etcd.service");
    let lines = |key: &str| -> Vec<String> {
        unit.lines().filter_map(|line| line.strip_prefix(key)).map(str::to_owned).collect()
    };
    let variables = lines("Environment=");
    let mut env: Vec<_> = variables.iter().map(|line| line.split_once('=').expect("NAME=value")).collect();
    // These are the settings that an operator would put into the environment file.
    let (client, peer) = (format!("http://{}", machine.client), format!("http://{}", machine.peer));
    let socket = machine.dir.path().join("notify");
    env.extend([
        ("ETCD_LISTEN_CLIENT_URLS", client.as_str()),
        ("ETCD_ADVERTISE_CLIENT_URLS", &client),
        ("ETCD_LISTEN_PEER_URLS", &peer),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", &peer),
        ("NOTIFY_SOCKET", socket.to_str().expect("UTF-8")),
    ]);
    let systemd = UnixDatagram::bind(&socket).expect("a socket");
    systemd.set_read_timeout(Some(START_BOUND)).expect("a timeout");
    let starts = lines("ExecStart=");
    let _member = machine.spawn(&starts[0].split(' ').skip(1).collect::<Vec<_>>(), &env);
    let mut message = [0; 64];
    let length = systemd.recv(&mut message).expect("the member tells systemd that it is ready");
    assert_eq!(String::from_utf8_lossy(&message[..length]).trim(), "READY=1");
    machine.wait(machine.client, "/readyz");
}

#[test]
fn the_compose_file_of_milvus() {
    let machine = Machine::new();
    let file = yaml(&machine.read("milvus-compose.yaml"));
    let service = &file["services"]["etcd"];
    let variables = texts(&service["environment"]);
    let mut env: Vec<_> = variables.iter().map(|line| line.split_once('=').expect("NAME=value")).collect();
    // A real container has its own network, but here the member needs a free peer port.
    let peer = format!("http://{}", machine.peer);
    env.extend([("ETCD_LISTEN_PEER_URLS", peer.as_str()), ("ETCD_INITIAL_ADVERTISE_PEER_URLS", &peer)]);
    let command = service["command"].as_str().expect("a command");
    let _member = machine.spawn(&command.split(' ').skip(1).collect::<Vec<_>>(), &env);
    machine.wait(machine.client, "/health");
    let metrics = http::get(machine.client, "/metrics").expect("metrics").body;
    assert!(metrics.contains("etcd_server_quota_backend_bytes 4294967296"), "{metrics}");
}

#[test]
fn the_configuration_file() {
    let machine = Machine::new();
    let path = machine.dir.path().join("etcd.conf.yml");
    fs::write(&path, machine.read("etcd.conf.yml")).expect("a file");
    let _member = machine.spawn(&[], &[("ETCD_CONFIG_FILE", path.to_str().expect("UTF-8"))]);
    machine.wait(machine.secure(), "/readyz");
}

/// A container engine sends signals only to the container's first process (PID 1). The kernel ignores a SIGTERM for
/// that process unless the process has installed a handler.
#[test]
#[cfg_attr(no_namespaces, ignore = "needs user namespaces")]
fn the_first_process_of_a_container_stops_on_request() {
    let machine = Machine::new();
    let (client, peer) = (format!("http://{}", machine.client), format!("http://{}", machine.peer));
    let script = format!(
        "{} --data-dir {} --listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer} \
         --initial-advertise-peer-urls {peer}",
        detcd().display(),
        machine.data_dir()
    );
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--pid", "--fork", "--mount-proc", "--kill-child"]);
    command.args(["sh", "-c", &format!("exec {script}")]);
    command.stderr(fs::File::create(machine.log()).expect("a file"));
    let mut container = Process::spawn(command).expect("unshare starts");
    machine.wait(machine.client, "/readyz");
    let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", container.id()));
    let first: i32 = children.expect("a list").trim().parse().expect("one child");
    // SAFETY: the process is a child of this test's container, and is running.
    assert_eq!(unsafe { libc::kill(first, libc::SIGTERM) }, 0);
    assert_eq!(container.wait(START_BOUND).expect("it ends").code(), Some(0));
}
