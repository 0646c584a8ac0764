//! Combines a container of a pod with the program that stands for its image, into a command and its files.
use std::{collections::BTreeMap, path::Path};

use detcd_guest::{Account, Command, Installation};
use detcd_kubernetes::kubelet::ContainerConfig;
use detcd_sim_core::scenario::programs::{ProgramOptions, absolute};

use super::launches::path_with;

pub fn launch(
    program: &ProgramOptions,
    config: &ContainerConfig,
    folder: &Path,
) -> Result<(Command, Installation), String> {
    let mut installation = program.installation(1, folder)?;
    let image = installation.image.clone();
    let fill = |text: &String| text.replace("{folder}", &absolute(folder));
    let mut entry_point = Vec::from_iter(program.command.iter().map(fill));
    let mut default_args = Vec::new();
    // Manifests mount files below the usual folder for temporary files.
    let mut env = BTreeMap::from([("TMPDIR".to_owned(), "/tmp".to_owned())]);
    if let Some(image) = &image {
        if entry_point.is_empty() {
            entry_point = image.config.entrypoint.clone().unwrap_or_default();
            default_args = program.args.clone().or(image.config.cmd.clone()).unwrap_or_default();
        }
        let pairs = image.config.env.iter().flatten().filter_map(|pair| pair.split_once('='));
        env.extend(pairs.map(|(name, value)| (name.into(), value.into())));
    } else {
        let binary = program.program(folder)?;
        entry_point[0] = binary.display().to_string();
        env.insert("PATH".into(), path_with(&binary));
        installation.directory = program.directory.as_deref().unwrap_or("/").into();
        // The manifest names the binary by the path that it has in the image.
        let named = config.command.first().filter(|word| word.contains('/')).map(Path::new);
        if let Some(path) = named.filter(|path| path.file_name() == binary.file_name()) {
            let path = installation.directory.join(&config.directory).join(path).components().collect();
            installation.mounts.entry(path).or_insert(binary);
        }
    }
    installation.directory.push(&config.directory);
    installation.user = user(&installation, config)?;
    env.extend(program.env.iter().map(|(name, value)| (name.clone(), fill(value))).chain(config.env.clone()));
    let words = match (&config.command[..], &config.args[..]) {
        ([], []) => [entry_point, default_args].concat(),
        ([], args) => [&entry_point, args].concat(),
        (command, args) => [command, args].concat(),
    };
    let env = env.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
    let command = with_words(&Command { program: Default::default(), args: Vec::new(), env }, &words);
    Ok((command.ok_or("neither its manifest nor its image has a command")?, installation))
}

/// Returns another command with the same environment, or `None` if there are no words.
pub fn with_words(command: &Command, words: &[String]) -> Option<Command> {
    let (program, args) = words.split_first()?;
    Some(Command { program: program.into(), args: args.iter().map(Into::into).collect(), env: command.env.clone() })
}

fn user(Installation { image, user, .. }: &Installation, config: &ContainerConfig) -> Result<Account, String> {
    let account = match (config.uid, image) {
        (None, _) => user.clone(),
        (Some(uid), Some(image)) => image.account(&uid.to_string()).map_err(|error| error.to_string())?,
        (Some(uid), None) => Account { uid, gid: uid, home: user.home.clone() },
    };
    Ok(Account { gid: config.gid.unwrap_or(account.gid), ..account })
}
