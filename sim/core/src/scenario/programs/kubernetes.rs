//! Reads the table `[kubernetes]`, and turns it into the programs of a control plane.
use std::{
    env,
    path::{Path, PathBuf},
    time::Duration,
};

use detcd_kubernetes::{self as kubernetes, Binaries, Launch, PodTimes};

use super::{
    launch::{absolute, find_in_path, is_program},
    options::{OnExit, ProgramOptions},
};
use crate::fields::{Fields, Span};

pub const API_SERVER: &str = "apiserver";
pub const MANAGER: &str = "controller-manager";
/// The variable in which envtest's users have the folder of their binaries.
const ASSETS: &str = "KUBEBUILDER_ASSETS";
const DAY_MS: u64 = 86_400_000;
/// The API servers start at this time, because they wait for the cluster's first leader anyway.
const START_MS: i64 = 1_500;

#[derive(Debug, Clone)]
pub struct KubernetesOptions {
    assets: Option<String>,
    pub api_servers: u64,
    api_server_flags: Vec<String>,
    pub has_manager: bool,
    manager_flags: Vec<String>,
    pub pod_times: PodTimes,
    pub steps: Vec<Step>,
}

/// One call of kubectl.
#[derive(Debug, Clone)]
pub struct Step {
    pub at_ms: Option<u64>,
    arguments: Vec<String>,
    /// The manifest, relative to the scenario's folder.
    file: Option<String>,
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
        let doc = "Each API server gets these further flags, such as `--feature-gates=...`.";
        let api_server_flags = fields.texts("api_server_flags", doc).unwrap_or_default();
        let doc = "If true, the controller manager runs. Without it, as in envtest, a Deployment gets no pods, and \
                   nothing deletes the objects whose owner is gone.";
        let has_manager = fields.flag("controller_manager", doc, true);
        let doc = "The controller manager gets these further flags.";
        let manager_flags = fields.texts("controller_manager_flags", doc).unwrap_or_default();
        let doc = "A pod takes this long to become ready, and equally long to go away once it is deleted.";
        let start = Duration::from_millis(fields.number("pod_start_ms", doc, 0..=DAY_MS, 500));
        let doc = "A pod whose `restartPolicy` is not `Always`, such as the pod of a Job, succeeds after it has run \
                   this long.";
        let run = Duration::from_millis(fields.number("pod_run_ms", doc, 0..=DAY_MS, 5_000));
        let doc = "Each entry is a call of kubectl, and begins when the one before has succeeded. Your programs start \
                   when the first entries without `at_ms` are done, so apply your CustomResourceDefinitions there.";
        let steps = fields.tables("steps", doc, 1, |fields| Some(Step::read(fields, run_ms)));
        let pod_times = PodTimes { start, run };
        KubernetesOptions { assets, api_servers, api_server_flags, has_manager, manager_flags, pod_times, steps }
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
        let steps = (1..=self.steps.len()).map(|number| program(format!("kubectl-{number}"), 1, OnExit::Done, &[0]));
        [api_server].into_iter().chain(manager).chain(steps).collect()
    }

    /// Like [`KubernetesOptions::programs`], but with the commands.
    ///
    /// # Errors
    /// Fails if a binary or a manifest does not exist.
    pub fn launches(&self, folder: &Path) -> Result<Vec<ProgramOptions>, String> {
        let binaries =
            Binaries { api_server: self.find("kube-apiserver", folder)?, kubectl: self.find("kubectl", folder)? };
        let mut launches = vec![kubernetes::api_server(&binaries, &self.api_server_flags)];
        if self.has_manager {
            let advice = |why| format!("{why}. envtest lacks it; to do without it, set controller_manager = false");
            let binary = self.find("kube-controller-manager", folder).map_err(advice)?;
            launches.push(kubernetes::controller_manager(&binary, &self.manager_flags));
        }
        for step in &self.steps {
            launches.push(kubernetes::kubectl(&binaries, &step.arguments(folder)?));
        }
        let complete = |(program, Launch { command, texts })| ProgramOptions { command, texts, ..program };
        Ok(self.programs().into_iter().zip(launches).map(complete).collect())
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

impl Step {
    fn read(fields: &mut Fields, run_ms: u64) -> Step {
        let doc = "The step does not begin before this time, counted from the start of the run. The control plane is \
                   ready after about three seconds.";
        let at_ms = fields.optional_number("at_ms", doc, 0..=DAY_MS, None);
        if at_ms.is_some_and(|at_ms| at_ms >= run_ms) {
            fields.wrong("at_ms", format!("expected less than run_ms = {run_ms}"));
        }
        let doc = "The step applies the manifests in this file or folder, with `kubectl apply --server-side`. The path \
                   is relative to the scenario's folder. A folder with a `kustomization.yaml` is built first.";
        let apply = fields.text("apply", doc, false);
        let doc =
            "The step deletes the objects of the manifests in this file or folder, and waits until they are gone.";
        let delete = fields.text("delete", doc, false);
        let doc = r#"The step calls kubectl with these arguments, such as `["scale", "sts/db", "--replicas=3"]`."#;
        let kubectl = fields.texts("kubectl", doc);
        let words = |words: &[&str]| words.iter().map(|word| word.to_string()).collect();
        let (arguments, file) = match (apply, delete, kubectl) {
            (file @ Some(_), None, None) => (words(&["apply", "--server-side", "--force-conflicts"]), file),
            (None, file @ Some(_), None) => (words(&["delete", "--ignore-not-found"]), file),
            (None, None, Some(arguments)) if !arguments.is_empty() => (arguments, None),
            _ => {
                fields.wrong("apply", "expected exactly one of apply, delete and kubectl");
                (Vec::new(), None)
            }
        };
        Step { at_ms, arguments, file }
    }

    /// Whether the step applies manifests as soon as it can.
    pub fn is_setup(&self) -> bool {
        self.at_ms.is_none() && self.arguments.first().is_some_and(|command| command == "apply")
    }

    /// Returns a short form of the command, such as `kubectl apply database.yaml`.
    pub fn describe(&self) -> String {
        match &self.file {
            Some(file) => format!("kubectl {} {file}", self.arguments[0]),
            None => format!("kubectl {}", self.arguments.join(" ")),
        }
    }

    fn arguments(&self, folder: &Path) -> Result<Vec<String>, String> {
        let Some(file) = &self.file else { return Ok(self.arguments.clone()) };
        let path = folder.join(file);
        path.metadata().map_err(|error| format!("the manifest {}: {error}", path.display()))?;
        let option = if path.join("kustomization.yaml").exists() { "--kustomize" } else { "--filename" };
        Ok([&self.arguments[..], &[option.to_owned(), absolute(&path)]].concat())
    }
}
