//! The commands and the files with which the parts of the control plane start.
use std::{collections::BTreeMap, path::PathBuf};

use base64::{Engine, prelude::BASE64_STANDARD};

use crate::{
    balancer::{ADDRESS, HOST, SECURE_ADDRESS},
    tls,
};

/// The path of the kubeconfig on every machine.
pub const KUBECONFIG: &str = "/machine/.kube/config";
/// The token with which the proxy calls its API server. The kubeconfig has it too, because the proxy passes on the
/// token of a client that sends one. It is valid only inside the simulation.
const TOKEN: &str = "simulation";
const TOKENS: &str = "/etc/kubernetes/tokens.csv";
const AUTHORITY: &str = "/etc/kubernetes/ca.crt";
/// As in envtest, a pod that does not run needs no service account.
const WITHOUT_ACCOUNTS: &str = "--disable-admission-plugins=ServiceAccount";
const SIGNING_KEY: &str = "/etc/kubernetes/service-accounts.key";
/// The simulated kubelet does the work of these controllers, or sends none of the heartbeats that they wait for.
const REPLACED_CONTROLLERS: [&str; 4] =
    ["nodelifecycle", "persistentvolume-binder", "persistentvolume-expander", "attachdetach"];

pub struct Launch {
    /// The program and its arguments, with the placeholders of a scenario's programs.
    pub command: Vec<String>,
    /// The contents of files, by their absolute paths.
    pub texts: BTreeMap<PathBuf, String>,
}

/// Returns the files with which a program finds the API servers. As with kind, the server has HTTPS and a CA of its
/// own.
pub fn client_files() -> BTreeMap<PathBuf, String> {
    let authority = BASE64_STANDARD.encode(tls::authority_pem());
    files_for(&format!("server: https://{SECURE_ADDRESS}\n    certificate-authority-data: {authority}"))
}

/// The parts of the control plane save the time that TLS would take.
fn plain_files() -> BTreeMap<PathBuf, String> {
    files_for(&format!("server: http://{HOST}:{}", ADDRESS.port()))
}

fn files_for(cluster: &str) -> BTreeMap<PathBuf, String> {
    let kubeconfig = format!(
        "apiVersion: v1
kind: Config
preferences: {{}}
clusters:
- name: simulation
  cluster:
    {cluster}
contexts:
- name: simulation
  context:
    cluster: simulation
    user: simulation
    namespace: default
users:
- name: simulation
  user:
    token: {TOKEN}
current-context: simulation
"
    );
    // controller-runtime reads this file to learn where the lease of its leader election belongs. It uses a path below
    // `/var/run`, which is a link to `/run`.
    let namespace = "/run/secrets/kubernetes.io/serviceaccount/namespace";
    [(KUBECONFIG.into(), kubeconfig), (namespace.into(), "default".into())].into()
}

/// Starts an API server, and beside it the proxy that accepts plain HTTP. If pods run, it enforces RBAC.
pub fn api_server(binary: &str, kubectl: &str, has_pods: bool, flags: &[String]) -> Launch {
    let port = ADDRESS.port();
    let script = format!(
        "\"$0\" proxy --server=https://127.0.0.1:6443 --insecure-skip-tls-verify --token={TOKEN} --address=0.0.0.0 \
         --port={port} --disable-filter >/dev/null 2>&1 & exec \"$@\""
    );
    let command = [
        "/bin/sh",
        "-c",
        &script,
        kubectl,
        binary,
        "--etcd-servers={endpoints}",
        "--storage-media-type=application/json",
        "--advertise-address={address}",
        "--cert-dir=certificates",
        &format!("--token-auth-file={TOKENS}"),
        if has_pods { "--authorization-mode=RBAC" } else { "--authorization-mode=AlwaysAllow" },
        "--anonymous-auth=false",
        "--allow-privileged",
        "--endpoint-reconciler-type=none",
        "--service-cluster-ip-range=10.96.0.0/12",
        &format!("--service-account-issuer=https://{HOST}"),
        &format!("--service-account-key-file={SIGNING_KEY}"),
        &format!("--service-account-signing-key-file={SIGNING_KEY}"),
        "--enable-priority-and-fairness=false",
    ];
    let command = command.into_iter().chain((!has_pods).then_some(WITHOUT_ACCOUNTS));
    let command = Vec::from_iter(command.filter(|own| !is_replaced(own, flags)));
    let texts = [(TOKENS.into(), format!("{TOKEN},admin,1,system:masters\n")), (SIGNING_KEY.into(), signing_key())];
    Launch { command: words(&command, flags), texts: texts.into() }
}

pub fn controller_manager(binary: &str, has_pods: bool, flags: &[String]) -> Launch {
    let command = [
        binary,
        &format!("--kubeconfig={KUBECONFIG}"),
        "--secure-port=0",
        "--leader-elect=false",
        &format!("--controllers=*,-{}", REPLACED_CONTROLLERS.join(",-")),
    ];
    let mut launch = Launch { command: words(&command, flags), texts: plain_files() };
    if has_pods {
        launch.command.push(format!("--root-ca-file={AUTHORITY}"));
        launch.command.push(format!("--service-account-private-key-file={SIGNING_KEY}"));
        launch.texts.extend([(AUTHORITY.into(), tls::authority_pem()), (SIGNING_KEY.into(), signing_key())]);
    }
    launch
}

/// Calls kubectl until it succeeds. It may fail while a fault is active, or while a new kind is not yet served.
pub fn kubectl(binary: &str, arguments: &[String]) -> Launch {
    let script = "for pause in 1 1 2 4 8 8 8; do \"$@\" && exit; sleep $pause; done; exec \"$@\"";
    Launch { command: words(&["/bin/sh", "-c", script, "sh", binary], arguments), texts: plain_files() }
}

fn words(own: &[&str], further: &[String]) -> Vec<String> {
    own.iter().map(|word| word.to_string()).chain(further.iter().cloned()).collect()
}

/// Whether one of the user's flags replaces this one. Kubernetes would join the values of a flag that takes a list.
fn is_replaced(own: &str, flags: &[String]) -> bool {
    let name = |flag: &str| flag.split('=').next().unwrap_or_default().replace('_', "-");
    match own {
        WITHOUT_ACCOUNTS => flags.iter().any(|flag| flag.split(['=', ',']).any(|word| word == "ServiceAccount")),
        _ => own.starts_with("--") && flags.iter().any(|flag| name(flag) == name(own)),
    }
}

/// Returns a key on the curve P-256 (RFC 5915), which the API server demands for the tokens of service accounts. It is
/// no secret, because the tokens are valid only inside the simulation.
fn signing_key() -> String {
    const HEAD: [u8; 7] = [0x30, 0x31, 0x02, 0x01, 0x01, 0x04, 0x20];
    const CURVE: [u8; 12] = [0xa0, 0x0a, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
    let label = "EC PRIVATE KEY";
    let key = BASE64_STANDARD.encode([&HEAD[..], &[1; 32], &CURVE].concat());
    format!("-----BEGIN {label}-----\n{key}\n-----END {label}-----\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_of_the_user_replaces_that_of_the_simulator() {
        let flags = ["--authorization_mode=RBAC", "--enable-admission-plugins=ServiceAccount"].map(String::from);
        let mut command = api_server("server", "kubectl", false, &flags).command;
        command.retain(|word| word.contains("authorization") || word.contains("admission"));
        assert_eq!(command, flags);
    }
}
