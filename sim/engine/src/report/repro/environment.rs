//! Records what a run with programs has depended on, and tells what has changed since.
use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    path::{Path, PathBuf},
};

use detcd_sim_core::scenario::{
    Environment,
    programs::{ProgramList, cpu_features, hash_with_mode},
};

/// Describes this computer, the images of these programs, and those of `files` that are regular files.
pub fn describe(programs: &ProgramList, files: &[PathBuf]) -> Environment {
    let folder = programs.folder();
    let names = || programs.all.iter().filter_map(|program| Some((program.image.as_ref()?, program)));
    let images =
        names().filter_map(|(name, program)| Some((name.clone(), program.image(folder).ok()??.digest.clone())));
    let is_of_image = |path: &Path| names().any(|(name, _)| path.starts_with(folder.join(name)));
    // A file of the project is named from the scenario's folder, which is elsewhere on another computer.
    let real_folder = fs::canonicalize(folder).unwrap_or_default();
    let entry = |path: &PathBuf| {
        let real = fs::canonicalize(path).ok().filter(|real| real.is_file() && !is_of_image(path))?;
        Some((name_from(&real_folder, &real).display().to_string(), short_hash(&real)))
    };
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    Environment {
        simulator: format!("{} {}", env!("CARGO_PKG_VERSION"), short_hash(&env::current_exe().unwrap_or_default())),
        kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
        cpu: cpu_features(),
        images: images.collect(),
        files: files.iter().filter_map(entry).collect(),
    }
}

/// Returns the relative path from the folder to a file of its project, and the absolute path of any other file.
fn name_from(folder: &Path, file: &Path) -> PathBuf {
    let project = project(folder);
    let ancestors = folder.ancestors().take_while(|ancestor| ancestor.starts_with(project));
    let shared = ancestors.enumerate().find_map(|(steps, ancestor)| Some((steps, file.strip_prefix(ancestor).ok()?)));
    shared.map_or(file.to_owned(), |(steps, rest)| Path::new(&"../".repeat(steps)).join(rest))
}

/// Returns the root of the repository that has this folder. Without one, the working directory stands for it.
fn project(folder: &Path) -> &Path {
    let current = env::current_dir().unwrap_or_default();
    let candidates = || folder.ancestors().filter(|it| it.parent().is_some());
    let repository = candidates().find(|it| it.join(".git").exists());
    repository.or_else(|| candidates().find(|it| *it == current)).unwrap_or(folder)
}

/// Returns a sentence for each part of the recorded environment that is different now, the likeliest causes first.
pub fn changes(recorded: &Environment, programs: &ProgramList) -> Vec<String> {
    let now = describe(programs, &[]);
    let hash_now = |name: &String| (name.clone(), short_hash(&programs.folder().join(name)));
    let files: BTreeMap<_, _> = recorded.files.keys().map(hash_now).filter(|(_, hash)| !hash.is_empty()).collect();
    let mut changes = Vec::new();
    for (kind, recorded, now) in [("image", &recorded.images, &now.images), ("file", &recorded.files, &files)] {
        changes.extend(recorded.iter().filter_map(|(name, hash)| match now.get(name) {
            None => Some(format!("the {kind} {name} is missing")),
            Some(own) => (own != hash).then(|| format!("the {kind} {name} is different")),
        }));
    }
    // A change of the project's own files is likelier to matter than one of a library.
    changes.sort_by_key(|change| change.starts_with("the file /"));
    let [had, has] = [&recorded.cpu, &now.cpu].map(|cpu| BTreeSet::from_iter(cpu.split_whitespace()));
    let mut computer = Vec::new();
    for (part, was, is) in
        [("simulator", &recorded.simulator, &now.simulator), ("kernel", &recorded.kernel, &now.kernel)]
    {
        computer.extend((was != is).then(|| format!("the {part} was {was}, and is {is}")));
    }
    for (verb, features) in [("lacks", &had - &has), ("also has", &has - &had)] {
        computer.extend(
            (!features.is_empty()).then(|| format!("the processor {verb} {}", Vec::from_iter(features).join(" "))),
        );
    }
    [computer, changes].concat()
}

/// It is empty if the file cannot be read. Of the permissions, it covers only the bit that git keeps.
fn short_hash(path: &Path) -> String {
    hash_with_mode(path, 0o100).map_or(String::new(), |hash| format!("{:012x}", hash >> 80))
}
