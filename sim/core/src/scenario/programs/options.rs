//! The options that a scenario or a test sets for a program.
use std::{
    collections::BTreeMap,
    path::{Component, Path, PathBuf},
};

use detcd_guest::User;

use crate::fields::{Fields, Span};

const MEMORY_MIB: u64 = 4_096;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProgramOptions {
    pub name: String,
    /// Further host names of the program's first machine.
    pub aliases: Vec<String>,
    /// The path of a container image.
    pub image: Option<String>,
    /// The name of an image in manifests. If this is set, the program runs only in the pods that have that image.
    pub for_image: Option<String>,
    /// The program, and its arguments. It is empty if those of the image apply.
    pub command: Vec<String>,
    /// The arguments for the image's entry point.
    pub args: Option<Vec<String>>,
    pub directory: Option<String>,
    pub env: BTreeMap<String, String>,
    /// The files that are copied into the directory of each machine.
    pub files: Vec<String>,
    /// The paths of further files, by the absolute paths of their copies.
    pub mounts: BTreeMap<String, String>,
    pub folders: Vec<String>,
    /// `None` stands for the user of the image, or else for the default.
    pub user: Option<User>,
    pub count: u64,
    pub start_ms: Span,
    /// The programs that must be ready before this one starts.
    pub after: Vec<String>,
    /// A regular expression for the line with which the program says that it is ready.
    pub ready: Option<String>,
    pub on_exit: OnExit,
    pub exit_codes: Vec<u64>,
    pub restart_ms: u64,
    pub may_panic: bool,
    /// The CPU time for which a thread may run without a system call.
    pub spin_ms_max: u64,
    /// Whether threads may be switched between their system calls.
    pub switches_threads: bool,
    /// The most resident memory of the processes of one machine.
    pub memory_mib: u64,
    /// A regular expression for the line that tells which machine leads. See [`Leaders`](super::leaders::Leaders).
    pub leader: Option<String>,
    /// The names of the system calls whose refusal does not excuse a failure.
    pub harmless_refusals: Vec<String>,
    /// See [`Caller`](super::calls::Caller).
    pub retries_per_second_max: Option<u64>,
    /// Files that are created on each machine, as their contents by their absolute paths.
    pub texts: BTreeMap<PathBuf, String>,
    /// Whether the program is a part of Kubernetes that serves the programs under test.
    pub is_infrastructure: bool,
    /// Whether the program is a step of Kubernetes that runs a test.
    pub is_test: bool,
}

/// The action to take when a process ends by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnExit {
    /// The run fails.
    Fail,
    /// The process is restarted.
    Restart,
    /// The process stays down.
    Stay,
    /// The process stays down, and the run fails if it has not ended by the end of the run.
    Done,
}

const ON_EXIT: [(&str, OnExit); 4] =
    [("fail", OnExit::Fail), ("restart", OnExit::Restart), ("stay", OnExit::Stay), ("done", OnExit::Done)];
const USERS: [(&str, User); 2] = [("guest", User::Guest), ("root", User::Root)];
const DAY_MS: i64 = 86_400_000;
/// The default start time of a program. A cluster has a leader by then.
const START_MS: i64 = 2_500;
const COUNT_MAX: u64 = 50;
const RESTART_MS: u64 = 1_000;
const SPIN_MS: u64 = 10_000;
const RETRIES_PER_SECOND_MAX: u64 = 200;
const LEADER_DOC: &str = "A line that matches this regular expression tells which of the program's machines is its \
    leader. A fault can then hit `NAME/leader` or `NAME/follower`. Without a group in parentheses, the machine that \
    prints the line is the leader. With a group, any program can print the line, and the group captures the host name \
    or the IP address of the leader. For a program with `for_image`, it captures the name of the pod.";
const COMMAND_DOC: &str = "This list has the program's binary, followed by its arguments. It is required unless \
    the program has an `image`. A path with a slash is relative to the scenario's folder, and any other name is looked \
    up in `PATH`. With an image, it replaces the entry point and the command, and is looked up in the image. These placeholders are \
    replaced in the arguments:\n\n\
    - `{endpoints}` becomes the client URLs of the members (`http://10.0.0.1:2379,...`), which serve gRPC and JSON.\n\
    - `{name}` becomes the host name of the machine, and `{address}` becomes its IP address.\n\
    - `{number}` becomes the number of the machine, counted from 1.\n\
    - `{folder}` becomes the absolute path of the scenario's folder. This placeholder also works in the path of the \
    binary.";

impl ProgramOptions {
    /// Creates the options for one instance that starts at once and must not exit.
    pub fn new(program: String) -> ProgramOptions {
        ProgramOptions {
            name: String::new(),
            aliases: Vec::new(),
            image: None,
            for_image: None,
            command: vec![program],
            args: None,
            directory: None,
            env: BTreeMap::new(),
            files: Vec::new(),
            mounts: BTreeMap::new(),
            folders: Vec::new(),
            user: None,
            count: 1,
            start_ms: Span::just(0),
            after: Vec::new(),
            ready: None,
            on_exit: OnExit::Fail,
            exit_codes: vec![0],
            restart_ms: RESTART_MS,
            may_panic: false,
            spin_ms_max: SPIN_MS,
            switches_threads: true,
            memory_mib: MEMORY_MIB,
            leader: None,
            harmless_refusals: Vec::new(),
            retries_per_second_max: None,
            texts: BTreeMap::new(),
            is_infrastructure: false,
            is_test: false,
        }
    }

    /// Reads an entry of `programs`. Kubernetes restarts a program that exits, so `is_in_kubernetes` changes defaults.
    pub fn read(fields: &mut Fields, is_in_kubernetes: bool, has_members: bool) -> ProgramOptions {
        let doc = "The name is the host name of the program's machine. If `count` is above 1, the machines are \
                   numbered: `worker-1`, `worker-2`. Use lowercase letters, digits and hyphens, and start with a \
                   letter.";
        let name = fields.text("name", doc, true);
        if name.as_ref().is_some_and(|name| !is_host_name(name)) {
            fields.wrong("name", "expected a host name: lowercase letters, digits and hyphens, starting with a letter");
        }
        let mut options = ProgramOptions { name: name.unwrap_or_default(), ..ProgramOptions::new(String::new()) };
        let doc = "Other machines can also reach the program by these host names. They lead to its first machine.";
        options.aliases = fields.texts("aliases", doc).unwrap_or_default();
        let is_letter = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
        if options.aliases.iter().any(|alias| alias.is_empty() || !alias.chars().all(is_letter)) {
            fields.wrong("aliases", "expected host names: letters, digits, hyphens, underscores and dots");
        }
        options.read_command(fields);
        options.read_for_image(fields, is_in_kubernetes);
        options.read_files(fields);
        options.read_start(fields, has_members);
        options.read_failures(fields, is_in_kubernetes);
        options.read_threads(fields);
        options.leader = fields.text("leader", LEADER_DOC, false);
        if let Some(Err(error)) = options.leader.as_deref().map(regex_lite::Regex::new) {
            fields.wrong("leader", format!("{error}; expected a regular expression"));
        }
        options
    }

    fn read_command(&mut self, fields: &mut Fields) {
        let doc = "The program comes from this container image, which is an archive from `docker save` or an OCI \
                   layout. The path is relative to the scenario's folder. The machine then has the files of the image, \
                   and none of your computer's. The image also gives the defaults of `command`, `env`, `user` and \
                   `directory`.";
        self.image = fields.text("image", doc, false);
        self.command = fields.texts("command", COMMAND_DOC).unwrap_or_default();
        if (self.image.is_none() || fields.is_set("command")) && self.command.first().is_none_or(String::is_empty) {
            let example = r#"["./worker", "--etcd", "{endpoints}"]"#;
            fields.wrong("command", format!("expected the program and its arguments, such as {example}"));
        }
        let doc = "The entry point of the image gets these arguments, in place of the image's command. They can contain \
                   the same placeholders as `command`.";
        self.args = fields.texts("args", doc);
        if self.args.is_some() && !self.command.is_empty() {
            fields.wrong("args", "this is only for the entry point of an image; put the arguments into `command`");
        }
        let doc = "The program gets these environment variables, whose values can contain the same placeholders as \
                   `command`. `DETCD_ENDPOINTS` and `DETCD_NAME` are always set. Nothing is inherited from your shell.";
        self.env = fields.named_texts("env", doc);
        if self.env.keys().any(|name| name.is_empty() || name.contains('=')) {
            fields.wrong("env", "expected names of variables, without =");
        }
        let mut texts = self.command.iter().chain(self.args.iter().flatten()).chain(self.env.values());
        if self.image.is_some() && texts.any(|text| text.contains("{folder}")) {
            fields
                .wrong("image", "a program with an image cannot see {folder}; copy its files with `files` or `mounts`");
        }
        let doc = "The program runs as this user of its simulated machine, no matter who runs the simulator. `guest` \
                   is an ordinary user with the id 1000. `root` has no further permissions on your computer.";
        self.user = Some(fields.choice("user", doc, &USERS, User::Guest)).filter(|_| fields.is_set("user"));
    }

    fn read_for_image(&mut self, fields: &mut Fields, is_in_kubernetes: bool) {
        let doc = "With this field, the program has no machine of its own. It runs in each container of a Kubernetes pod \
                   that has this image, such as `example/operator:1.2`. The registry and the tag can be left out. The \
                   program's `image` or `command` takes the place of that image, and the pod's manifest decides the \
                   rest.";
        self.for_image = fields.text("for_image", doc, false);
        let Some(name) = &self.for_image else { return };
        if !is_in_kubernetes {
            fields.wrong("for_image", "this needs the table [kubernetes]; to run an image without it, set `image`");
        } else if name.is_empty() || name.contains(char::is_whitespace) {
            fields.wrong("for_image", "expected the name of an image in your manifests, such as example/operator");
        }
        let of_machines = ["aliases", "count", "after", "start_ms", "on_exit", "exit_codes", "restart_ms"];
        for name in of_machines.into_iter().filter(|name| fields.is_set(name)) {
            fields.wrong(name, "the manifests decide this for a program with `for_image`; remove this field");
        }
    }

    /// Whether the program stands for the image that a container names.
    pub fn is_for(&self, image: &str) -> bool {
        let Some(name) = &self.for_image else { return false };
        let mut endings = [image].into_iter().chain(image.match_indices('/').map(|(slash, _)| &image[slash + 1..]));
        let is_version = |rest: &str| rest.is_empty() || (rest.starts_with([':', '@']) && !rest.contains('/'));
        endings.any(|ending| ending.strip_prefix(name).is_some_and(is_version))
    }

    fn read_files(&mut self, fields: &mut Fields) {
        let doc = "The program starts in this working directory. The default is `/machine`, or that of the image.";
        self.directory = fields.text("directory", doc, false);
        let doc = "These files and folders, such as the program's script, are copied into its working directory. The \
                   paths are relative to the scenario's folder. The working directory keeps its contents when the \
                   program restarts. A copy keeps only the last part of its path. With `{name}` or `{number}` in a \
                   path, as in `conf/{name}/app.yaml`, each machine gets its own file.";
        self.files = fields.texts("files", doc).unwrap_or_default();
        let doc = "This table copies files and folders to other places of the machine, as in \
                   `{ \"/etc/app.yaml\" = \"conf/app.yaml\" }`. Its values are like those of `files`.";
        self.mounts = fields.named_texts("mounts", doc);
        let doc = "These folders are created on the machine if it lacks them. They belong to the program's user.";
        self.folders = fields.texts("folders", doc).unwrap_or_default();
        let is_absolute =
            |path: &String| path.starts_with('/') && !Path::new(path).components().any(|it| it == Component::ParentDir);
        let is_below_root = |path: &String| is_absolute(path) && Path::new(path).parent().is_some();
        for (name, is_valid) in [
            ("directory", self.directory.iter().all(is_absolute)),
            ("mounts", self.mounts.keys().all(is_below_root)),
            ("folders", self.folders.iter().all(is_absolute)),
        ] {
            if !is_valid {
                fields.wrong(name, "expected absolute paths on the machine, without `..`, such as /data");
            }
        }
    }

    fn read_start(&mut self, fields: &mut Fields, has_members: bool) {
        let doc = "This many machines each run one copy of the program.";
        self.count = fields.number("count", doc, 1..=COUNT_MAX, 1);
        let doc = "The program starts only when all machines of these programs are ready.";
        self.after = fields.texts("after", doc).unwrap_or_default();
        let doc = "The program is ready once it has printed a line that matches this regular expression. Without this \
                   field, a program that another one waits for is ready once it listens on a TCP port, or has exited \
                   with code 0. If a scenario has `after` or `ready`, its `run_ms` and the times of its faults count \
                   from the moment at which these programs are all ready.";
        self.ready = fields.text("ready", doc, false);
        if let Some(Err(error)) = self.ready.as_deref().map(regex_lite::Regex::new) {
            fields.wrong("ready", format!("{error}; expected a regular expression"));
        }
        let doc = "The program is not started before the run has lasted this long. The default leaves the cluster time \
                   to elect a leader. Without members, it is 0 for a program that has `after`, `ready` or `image`.";
        self.start_ms = fields.span("start_ms", doc, 0..=DAY_MS, Some(START_MS));
        let starts_at_once = fields.is_set("after") || self.ready.is_some() || self.image.is_some();
        if starts_at_once && !has_members && !fields.is_set("start_ms") {
            self.start_ms = Span::just(0);
        }
    }

    fn read_threads(&mut self, fields: &mut Fields) {
        let doc = "The run fails with `hang` if a thread stays in one loop for this much CPU time without a system \
                   call, or if it has been spinning for this much simulated time when the run ends. Raise the limit for a \
                   program that computes for long, or that waits for work by spinning.";
        self.spin_ms_max = fields.number("spin_ms_max", doc, SPIN_MS..=DAY_MS as u64, SPIN_MS);
        let doc = "If true, the seed also switches the program's threads between their system calls, at breakpoints \
                   in its code. Turn this off for a program that compares its own code with a checksum.";
        self.switches_threads = fields.flag("switches_threads", doc, true);
    }

    /// Reads the fields that say what counts as a failure of the program.
    fn read_failures(&mut self, fields: &mut Fields, is_in_kubernetes: bool) {
        let exit_doc = "This says what happens if the program exits by itself. In a scenario with `[kubernetes]`, the \
                        default is `restart`.\n\n\
                        - `fail`: The run fails.\n\
                        - `restart`: The program starts again after the delay set in `restart_ms`.\n\
                        - `stay`: The program stays down.\n\
                        - `done`: The program stays down, and the run fails unless the program has exited by the end.";
        let on_exit =
            fields.choice("on_exit", exit_doc, &ON_EXIT, if is_in_kubernetes { OnExit::Restart } else { OnExit::Fail });
        let doc = "The program is allowed to exit with these codes. If it ends in any other way, the run fails. By \
                   default only 0 is allowed. A program that Kubernetes restarts can also exit with 1, as an operator \
                   does when it loses its leadership. To use this field, set `on_exit` to a value other than `fail`.";
        let default = if is_in_kubernetes && on_exit == OnExit::Restart { vec![0, 1] } else { vec![0] };
        let exit_codes = fields.numbers("exit_codes", doc).unwrap_or(default);
        if on_exit == OnExit::Fail && fields.is_set("exit_codes") {
            fields.wrong("exit_codes", "on_exit = fail allows no exit at all; set on_exit to restart, stay or done");
        } else if exit_codes.is_empty() || exit_codes.iter().any(|code| *code > 255) {
            fields.wrong("exit_codes", "expected at least one number from 0 to 255");
        }
        let restart_doc = "With `on_exit = \"restart\"`, the program starts again this long after it has exited.";
        self.on_exit = on_exit;
        self.exit_codes = exit_codes;
        self.restart_ms = fields.number("restart_ms", restart_doc, 1..=DAY_MS as u64, RESTART_MS);
        let doc = "If false, the run fails when the program's standard error shows a Rust or Go panic, or an uncaught \
                   exception in a thread.";
        self.may_panic = fields.flag("may_panic", doc, false);
        let doc = "The run ends as undecided if the processes of one machine need more resident memory than this.";
        self.memory_mib = fields.number("memory_mib", doc, 1..=1 << 20, MEMORY_MIB);
        let doc = "If the simulator has refused a system call, a later failure of any program is undecided, unless a \
                   run without faults has the same refusal and holds. The refusals of this program's calls with these \
                   names, such as `unshare`, never count.";
        self.harmless_refusals = fields.texts("harmless_refusals", doc).unwrap_or_default();
        let doc = "The run fails if the same call to etcd or Kubernetes fails more often than this within one second on \
                   one machine, because the program then retries without a pause.";
        let retries = fields.number("retries_per_second_max", doc, 1..=1_000_000, RETRIES_PER_SECOND_MAX);
        self.retries_per_second_max = Some(retries);
    }

    /// The name of the machine with this number, counted from 1.
    pub fn instance(&self, number: u64) -> String {
        if self.count == 1 { self.name.clone() } else { format!("{}-{number}", self.name) }
    }

    /// The name of the program, and the names of its machines.
    pub fn names(&self) -> Vec<String> {
        let instances = (1..=self.count).filter(|_| self.count > 1).map(|number| self.instance(number));
        [self.name.clone()].into_iter().chain(instances).collect()
    }
}

pub fn is_host_name(name: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-';
    name.starts_with(|first: char| first.is_ascii_lowercase()) && name.len() < 60 && name.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_image_needs_no_registry_and_no_tag() {
        let is_for = |name: &str| {
            let options = ProgramOptions { for_image: Some(name.into()), ..ProgramOptions::new(String::new()) };
            options.is_for("registry:5000/team/db:1.2@sha256:ab")
        };
        assert_eq!(["db", "team/db", "db:1.2", "registry:5000/team/db"].map(is_for), [true; 4]);
        assert_eq!(["b", "team", "db:1", "other/db", "registry"].map(is_for), [false; 5]);
    }
}
