//! Reads the table `[kubernetes]`, and turns it into the programs of a control plane.
use std::{
    env,
    path::{Path, PathBuf},
    time::Duration,
};

use super::{
    launch::{absolute, find_in_path, is_program},
    options::{OnExit, ProgramOptions},
    steps::Step,
};
use crate::fields::{Fields, Span};

pub const API_SERVER: &str = "apiserver";
pub const MANAGER: &str = "controller-manager";
/// The variable in which envtest's users have the folder of their binaries.
const ASSETS: &str = "KUBEBUILDER_ASSETS";
const DAY_MS: u64 = 86_400_000;
/// The API servers start at this time, because they wait for the cluster's first leader anyway.
const START_MS: i64 = 1_500;
const FIXED_FLAGS: [&str; 7] = [
    "--encryption-provider-config",
    "--etcd-prefix",
    "--etcd-servers",
    "--etcd-servers-overrides",
    "--secure-port",
    "--storage-media-type",
    "--token-auth-file",
];

#[derive(Debug, Clone)]
pub struct KubernetesOptions {
    assets: Option<String>,
    pub api_servers: u64,
    pub api_server_flags: Vec<String>,
    pub has_manager: bool,
    pub manager_flags: Vec<String>,
    /// Whether the simulator stands in for cert-manager, if pods run.
    pub has_cert_manager: bool,
    pub pod_start: Duration,
    pub pod_run: Duration,
    pub steps: Vec<Step>,
}

/// The absolute paths of the binaries.
pub struct Binaries {
    pub api_server: String,
    pub kubectl: String,
    pub manager: Option<String>,
}

impl KubernetesOptions {
    pub fn read(fields: &mut Fields, run_ms: u64) -> KubernetesOptions {
        let doc = "This folder has `kube-apiserver`, `kubectl` and `kube-controller-manager`. It is relative to the \
                   scenario's folder. By default each of them is looked up in the folder that the environment \
                   variable `KUBEBUILDER_ASSETS` names, and then in `PATH`.";
        let assets = fields.text("assets", doc, false);
        let doc = "This many API servers run. A program keeps to one of them, and moves to the next one when it \
                   restarts or when its server is down. With two or more, a program can meet a server that is behind.";
        let api_servers = fields.number("api_servers", doc, 1..=5, 1);
        let doc = "Each API server gets these further flags, such as `--feature-gates=...`. A flag replaces one \
                   with the same name that the simulator would set.";
        let api_server_flags = fields.texts("api_server_flags", doc).unwrap_or_default();
        check_api_server_flags(fields, &api_server_flags);
        let doc = "If true, the controller manager runs. Without it, as in envtest, a Deployment gets no pods, and \
                   nothing deletes the objects whose owner is gone.";
        let has_manager = fields.flag("controller_manager", doc, true);
        let doc = "The controller manager gets these further flags.";
        let manager_flags = fields.texts("controller_manager_flags", doc).unwrap_or_default();
        let doc = "If true and a program has `for_image`, the simulator does the work of cert-manager: it issues each \
                   Certificate, and injects its CA into webhooks. Turn this off to run cert-manager itself.";
        let has_cert_manager = fields.flag("cert_manager", doc, true);
        let doc = "The containers of a pod start this long after it was scheduled. A container for which no program \
                   runs is then ready at once, and takes equally long to stop.";
        let pod_start = Duration::from_millis(fields.number("pod_start_ms", doc, 0..=DAY_MS, 500));
        let doc = "A container for which no program runs succeeds after this time, unless the `restartPolicy` of its \
                   pod is `Always`.";
        let pod_run = Duration::from_millis(fields.number("pod_run_ms", doc, 0..=DAY_MS, 5_000));
        let doc = "Each entry is a command, and begins when the one before has succeeded. The *set-up* is the \
                   entries before the first one with `at_ms` or, if there is none, before the first one with `run`. \
                   Your programs start after it, so apply your CustomResourceDefinitions there.";
        let steps = fields.tables("steps", doc, 1, |fields| Some(Step::read(fields, run_ms)));
        KubernetesOptions {
            assets,
            api_servers,
            api_server_flags,
            has_manager,
            manager_flags,
            has_cert_manager,
            pod_start,
            pod_run,
            steps,
        }
    }

    /// Returns the programs of the control plane without their commands: the API servers, the controller manager if it
    /// runs, and one program for each step.
    pub fn programs(&self) -> Vec<ProgramOptions> {
        let program = |name: String, count, on_exit, exit_codes: &[u64]| ProgramOptions {
            name,
            count,
            on_exit,
            exit_codes: exit_codes.to_vec(),
            start_ms: Span::just(START_MS),
            is_infrastructure: true,
            switches_threads: false,
            ..ProgramOptions::new(String::new())
        };
        let api_server = program(API_SERVER.into(), self.api_servers, OnExit::Restart, &[0, 1, 255]);
        let manager = self.has_manager.then(|| program(MANAGER.into(), 1, OnExit::Restart, &[1, 255]));
        let steps = (1..).zip(&self.steps).map(|(number, step)| {
            let kind = if step.is_test() { "step" } else { "kubectl" };
            let options = program(format!("{kind}-{number}"), 1, OnExit::Done, &[0]);
            ProgramOptions {
                is_infrastructure: !step.is_test(),
                is_test: step.is_test(),
                env: step.env.clone(),
                ..options
            }
        });
        [api_server].into_iter().chain(manager).chain(steps).collect()
    }

    /// Returns the number of steps that come before the first one with a time or, if none has one, before the first
    /// test.
    pub fn setup_steps(&self) -> usize {
        let timed = self.steps.iter().position(|step| step.at_ms.is_some());
        timed.or(self.steps.iter().position(Step::is_test)).unwrap_or(self.steps.len())
    }

    pub fn has_tests(&self) -> bool {
        self.steps.iter().any(Step::is_test)
    }

    /// # Errors
    /// Fails if a binary does not exist.
    pub fn binaries(&self, folder: &Path) -> Result<Binaries, String> {
        let advice = |why| format!("{why}. envtest lacks it; to do without it, set controller_manager = false");
        let manager = || self.find("kube-controller-manager", folder).map_err(advice);
        Ok(Binaries {
            api_server: self.find("kube-apiserver", folder)?,
            kubectl: self.find("kubectl", folder)?,
            manager: self.has_manager.then(manager).transpose()?,
        })
    }

    pub(super) fn check_files(&self, folder: &Path) -> Result<(), String> {
        self.binaries(folder)?;
        self.steps.iter().try_for_each(|step| step.words(folder).map(drop))
    }

    fn find(&self, name: &str, folder: &Path) -> Result<String, String> {
        let found = match &self.assets {
            Some(assets) => {
                let path = Path::new(&absolute(&folder.join(assets))).join(name);
                let missing = || format!("{} is no program; check kubernetes.assets", path.display());
                is_program(&path).then(|| path.clone()).ok_or_else(missing)?
            }
            None => {
                let of_envtest = env::var_os(ASSETS).map(|assets| PathBuf::from(absolute(assets.as_ref())).join(name));
                let found = of_envtest.filter(|path| is_program(path)).or_else(|| find_in_path(name));
                let found = found.and_then(|path| std::path::absolute(path).ok());
                found.ok_or_else(|| format!("{name} is neither in the folder that {ASSETS} names nor in PATH"))?
            }
        };
        Ok(found.display().to_string())
    }
}

fn check_api_server_flags(fields: &Fields, flags: &[String]) {
    // Kubernetes reads `_` in the name of a flag as `-`.
    let names = flags.iter().map(|flag| flag.split('=').next().unwrap_or_default().replace('_', "-"));
    for name in names.filter(|name| FIXED_FLAGS.contains(&name.as_str())) {
        let why = "because the simulator must reach the API server and read what it stores";
        fields.wrong("api_server_flags", format!("{name} cannot be changed, {why}; remove it"));
    }
}
