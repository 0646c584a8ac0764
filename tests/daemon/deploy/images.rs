//! The files in `deploy/` name only images that a release has, and their commands start in those images. No container
//! engine runs here, so these tests imitate the rules of Docker, and of the kubelet and kubeadm of Kubernetes 1.36.3.
use detcd_node::config::ETCD_VERSION;
use detcd_tests::support::{binaries::simulator, files, process};
use regex::Regex;
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

const VERSION: &str = env!("CARGO_PKG_VERSION");

fn deploy() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy")
}

fn read(name: impl AsRef<Path>) -> String {
    let path = deploy().join(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn documents(name: impl AsRef<Path>) -> Vec<Value> {
    read(name).split("\n---\n").map(super::yaml).collect()
}

/// Returns the first capture group of each match.
fn found(pattern: &str, text: &str) -> Vec<String> {
    let pattern = Regex::new(pattern).expect("a valid pattern");
    pattern.captures_iter(text).map(|groups| groups[1].to_owned()).collect()
}

/// Returns the image names that a user has after loading the archives of a release.
fn released() -> BTreeSet<String> {
    let scripts = read("release") + &read("../.github/workflows/release.yml");
    let scripts = scripts.replace("$version", VERSION).replace("${GITHUB_REF_NAME#v}", VERSION).replace('"', "");
    let made = found(r"(?:--tag|\$tool tag \S+) (\S+)", &scripts);
    let saved = found(r"docker save ([^|]+)\| gzip >target/releases/detcd", &scripts).join(" ");
    let saved: BTreeSet<_> = saved.split_whitespace().map(str::to_owned).collect();
    assert_eq!(saved, made.into_iter().collect(), "the workflow must save the names that are made");
    saved
}

/// Returns every pod container and every Compose service in this value.
fn containers(value: &Value) -> Vec<Value> {
    match value {
        Value::Object(fields) if fields.contains_key("image") => vec![value.clone()],
        Value::Object(fields) => fields.values().flat_map(containers).collect(),
        Value::Array(items) => items.iter().flat_map(containers).collect(),
        _ => Vec::new(),
    }
}

fn container(name: &str) -> Value {
    documents(name).iter().flat_map(containers).next().expect("a container")
}

fn image(container: &Value) -> &str {
    container["image"].as_str().expect("a name")
}

fn tag(image: &str) -> &str {
    image.rsplit_once(':').map_or("latest", |(_, tag)| tag)
}

#[test]
fn every_image_that_a_file_names_is_released_and_is_not_pulled() {
    let released = released();
    let files =
        [deploy(), deploy().join("kubernetes")].map(|dir| ["yaml", "yml"].map(|end| files::with_extension(&dir, end)));
    let mut named = 0;
    for file in files.concat().concat() {
        for container in documents(&file).iter().flat_map(containers) {
            let image = image(&container);
            assert!(released.contains(image), "{}: {image} is not one of {released:?}", file.display());
            // Without a pull policy, the kubelet and Compose pull `latest` from a registry even if the machine has the
            // image.
            let policy = container["imagePullPolicy"].as_str().or(container["pull_policy"].as_str());
            let is_pulled = policy.map_or(tag(image) == "latest", |policy| policy.eq_ignore_ascii_case("always"));
            assert!(!is_pulled, "{}: {image} is pulled, and no registry has it", file.display());
            named += 1;
        }
    }
    assert!(named >= 4, "only {named} images were found");
}

/// kubeadm's `performEtcdStaticPodUpgrade` fails unless the image's tag is a semantic version. If the tag is higher
/// than the etcd version that kubeadm wants, kubeadm keeps the manifest. Otherwise it rewrites the manifest with the
/// image from its own configuration.
#[test]
fn kubeadm_upgrade_keeps_the_image_with_and_without_its_settings() {
    let container = container("kubeadm-etcd.yaml");
    let image = image(&container);
    let number = r"(?:0|[1-9]\d*)";
    let part = format!(r"(?:{number}|\d*[A-Za-z-][0-9A-Za-z-]*)");
    let major = found(&format!(r"^({number})\.{number}\.{number}(?:-{part}(?:\.{part})*)?$"), tag(image));
    let major: u64 = major.first().expect("the tag is a semantic version").parse().expect("a number");
    let major_of_etcd: u64 = found(r"^(\d+)", ETCD_VERSION)[0].parse().expect("a number");
    assert!(major > major_of_etcd + 1, "kubeadm would replace {image} by this or the next major version of etcd");

    let settings = &documents("kubeadm-config.yaml")[0]["etcd"]["local"];
    let [repository, tag] = ["imageRepository", "imageTag"].map(|name| settings[name].as_str().expect("a text"));
    assert_eq!(format!("{repository}/etcd:{tag}"), image);
}

#[test]
fn the_image_of_the_daemon_has_the_program_that_its_containers_run() {
    let dockerfile = read("detcd.Dockerfile");
    // If the image had an ENTRYPOINT, Compose's command would be passed to it as arguments. If the image had a USER,
    // the member could not read kubeadm's keys, which only root may read.
    assert!(!dockerfile.contains("ENTRYPOINT") && !dockerfile.contains("USER"), "{dockerfile}");
    let programs = found(r"for name in (.*); do ln", &read("image-files")).join(" ");
    let [pod, service] = ["kubeadm-etcd.yaml", "milvus-compose.yaml"].map(container);
    for command in [&pod["command"][0], &service["command"]] {
        let program = command.as_str().and_then(|command| command.split(' ').next()).expect("a command");
        assert!(programs.split(' ').any(|name| name == program), "{program} is not one of {programs}");
    }
}

/// The commands run in a directory that has the layout of the image, with one short scenario.
#[test]
fn the_jobs_of_a_sweep_run_with_what_the_image_of_the_simulator_has() {
    let dockerfile = read("Dockerfile");
    let entry = found(r#"ENTRYPOINT \["(.*)"\]"#, &dockerfile).remove(0);
    assert_eq!(found(r"COPY --from=build \S+/(\S+) /usr/local/bin/", &dockerfile), [entry.as_str()]);
    let dir = files::temp_dir();
    symlink(fs::canonicalize(simulator()).expect("it exists"), dir.path().join(&entry)).expect("a link");
    let family = dir.path().join(&found(r"COPY --from=build \S+/scenarios (\S+)", &dockerfile)[0]).join("mixed");
    fs::create_dir_all(&family).expect("a directory");
    fs::copy(deploy().join("../scenarios/mixed/calm.toml"), family.join("calm.toml")).expect("a copy");
    let run = |file: &str| {
        let container = container(file);
        let words = |field: &str| container.get(field).map(super::texts);
        let line = [words("command").unwrap_or(vec![&entry]), words("args").unwrap_or_default()].concat();
        let volume = container["volumeMounts"][0]["mountPath"].as_str().expect("a path");
        let line: Vec<_> = line
            .iter()
            .map(|word| word.replace(volume, "volume").replace("--time", "--seeds 1..1 --time").replace("/20", "/1"))
            .collect();
        let mut command = Command::new(&line[0]);
        command
            .args(&line[1..])
            .current_dir(dir.path())
            .envs([("JOB_COMPLETION_INDEX", "0"), ("DETCD_COMMIT", "1234567")]);
        command.env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH").expect("a PATH")));
        let output = process::run(command, "", Duration::from_secs(300));
        assert_eq!(output.code, Some(0), "{file}: {output:?}");
    };
    run("kubernetes/sweep.yaml");
    run("kubernetes/merge.yaml");
    let summary = fs::read_to_string(dir.path().join("volume/summary.md")).expect("the report is on the volume");
    assert!(summary.contains("1 hold, 0 violated"), "{summary}");
}
