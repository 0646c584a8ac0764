//! Reads the steps of `[kubernetes]`, which are calls of kubectl and tests of the user's own.
use std::{collections::BTreeMap, path::Path};

use super::{launch::absolute, options::ProgramOptions};
use crate::fields::Fields;

const DAY_MS: u64 = 86_400_000;
/// The names under which kustomize looks for its file (`RecognizedKustomizationFileNames`).
const KUSTOMIZATIONS: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];

#[derive(Debug, Clone)]
pub struct Step {
    pub at_ms: Option<u64>,
    pub(super) env: BTreeMap<String, String>,
    action: Action,
}

/// Paths are relative to the scenario's folder.
#[derive(Debug, Clone)]
enum Action {
    Apply(String),
    Delete(String),
    Kubectl(Vec<String>),
    Run(Vec<String>),
}

impl Step {
    pub(super) fn read(fields: &mut Fields, run_ms: u64) -> Step {
        let doc = "The step does not begin before this time, counted from the start of the run. The control plane is \
                   ready after about three seconds. If a program has `for_image`, this time, `run_ms` and the times of \
                   faults count from the end of the set-up instead.";
        let at_ms = fields.optional_number("at_ms", doc, 0..=DAY_MS, None);
        if at_ms.is_some_and(|at_ms| at_ms >= run_ms) {
            fields.wrong("at_ms", format!("expected less than run_ms = {run_ms}"));
        }
        let doc = "The step applies the manifests in this file or folder, with `kubectl apply --server-side`. The path \
                   is relative to the scenario's folder. A folder with a kustomization is built first.";
        let apply = fields.text("apply", doc, false).map(Action::Apply);
        let doc =
            "The step deletes the objects of the manifests in this file or folder, and waits until they are gone.";
        let delete = fields.text("delete", doc, false).map(Action::Delete);
        let doc = r#"The step calls kubectl with these arguments, such as `["scale", "sts/db", "--replicas=3"]`."#;
        let kubectl = fields.texts("kubectl", doc).filter(|words| !words.is_empty()).map(Action::Kubectl);
        let doc = "The step runs this command once, such as `[\"chainsaw\", \"test\", \"tests/e2e\"]`. It starts in the \
                   scenario's folder, and finds kubectl in its `PATH`. The run fails unless it exits with code 0.";
        let run = fields.texts("run", doc).filter(|words| !words.is_empty()).map(Action::Run);
        if matches!(&run, Some(Action::Run(words)) if words[0].split('/').next().is_some_and(|it| it.contains(' '))) {
            fields.wrong("run", r#"expected each word on its own, such as ["sh", "check.sh"]"#);
        }
        let env = fields.named_texts("env", "The step's command gets these environment variables.");
        let mut actions = Vec::from_iter([apply, delete, kubectl, run].into_iter().flatten());
        if actions.len() != 1 {
            fields.wrong("apply", "expected exactly one of apply, delete, kubectl and run");
        }
        Step { at_ms, env, action: actions.pop().unwrap_or(Action::Kubectl(Vec::new())) }
    }

    /// Whether the step applies manifests as soon as it can.
    pub fn is_setup(&self) -> bool {
        let applies = match &self.action {
            Action::Kubectl(arguments) => arguments.first().is_some_and(|command| command == "apply"),
            action => matches!(action, Action::Apply(_)),
        };
        applies && self.at_ms.is_none()
    }

    /// Whether the step runs a command of the user's, whose exit code is a check.
    pub fn is_test(&self) -> bool {
        matches!(self.action, Action::Run(_))
    }

    /// Returns a short form of the command, such as `kubectl apply database.yaml`.
    pub fn describe(&self) -> String {
        match &self.action {
            Action::Apply(file) => format!("kubectl apply {file}"),
            Action::Delete(file) => format!("kubectl delete {file}"),
            Action::Kubectl(arguments) => format!("kubectl {}", arguments.join(" ")),
            Action::Run(command) => command.join(" "),
        }
    }

    /// Returns the command of a test, or else the arguments for kubectl.
    ///
    /// # Errors
    /// Fails if the manifest or the program does not exist.
    pub fn words(&self, folder: &Path) -> Result<Vec<String>, String> {
        let with_manifests = |words: &[&str], file: &str| {
            let path = folder.join(file);
            path.metadata().map_err(|error| format!("the manifest {}: {error}", path.display()))?;
            let is_built = KUSTOMIZATIONS.iter().any(|name| path.join(name).exists());
            let option = if is_built { "--kustomize" } else { "--filename" };
            Ok([words, &[option, &absolute(&path)]].concat().into_iter().map(str::to_owned).collect())
        };
        match &self.action {
            Action::Apply(file) => with_manifests(&["apply", "--server-side", "--force-conflicts"], file),
            Action::Delete(file) => with_manifests(&["delete", "--ignore-not-found"], file),
            Action::Kubectl(arguments) => Ok(arguments.clone()),
            Action::Run(command) if command[0] == "kubectl" => Ok(command.clone()),
            Action::Run(command) => ProgramOptions::new(command[0].clone()).program(folder).and(Ok(command.clone())),
        }
    }
}
