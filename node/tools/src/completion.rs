//! Shell completion. As with etcd's tools, a short shell script calls the program to get the candidates.
use std::ffi::OsString;

use crate::{
    command::{Args, Command, Kind, command},
    error::{Error, Result},
    output::{print, say},
};

/// The script for each shell. `TOOL` stands for the name of the tool.
const SCRIPTS: [(&str, &str); 4] = [
    (
        "bash",
        r#"_TOOL() {
  local words
  mapfile -t words < <("$1" __completeNoDesc "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)
  COMPREPLY=("${words[@]:0:${#words[@]} > 0 ? ${#words[@]} - 1 : 0}")
}
complete -o default -F _TOOL TOOL
"#,
    ),
    (
        "zsh",
        r#"#compdef TOOL
_TOOL() {
  local -a found
  found=("${(@f)$("${words[1]}" __completeNoDesc "${(@)words[2,CURRENT]}" 2>/dev/null)}")
  compadd -- "${(@)found[1,-2]}" || _files
}
if [ "$funcstack[1]" = _TOOL ]; then _TOOL; else compdef _TOOL TOOL; fi
"#,
    ),
    (
        "fish",
        r#"complete --command TOOL --arguments '(set -l last (commandline --current-token); TOOL __complete (commandline --current-process --tokenize --cut-at-cursor)[2..] "$last" 2>/dev/null)[..-2]'
"#,
    ),
    (
        "powershell",
        r#"Register-ArgumentCompleter -Native -CommandName TOOL -ScriptBlock {
  param($last, $line, $cursor)
  $words = @($line.CommandElements | Select-Object -Skip 1 | Where-Object { $_.Extent.EndOffset -lt $cursor } | ForEach-Object { "$_" })
  TOOL __completeNoDesc @words "$last" | Select-Object -SkipLast 1
}
"#,
    ),
];

pub const COMPLETION: Command = command(
    "completion",
    "bash|zsh|fish|powershell",
    "print a script that completes commands and flags in a shell\n\nFor example: source <(etcdctl completion bash)",
    script,
);

fn script(args: &Args) -> Result<()> {
    let found = SCRIPTS.iter().find(|(shell, _)| args.words == [*shell]);
    let (_, script) = found.ok_or_else(|| Error::failed("name one shell: bash, zsh, fish or powershell"))?;
    print(script.replace("TOOL", args.path[0].name).as_bytes())
}

/// Prints the completions for the last word of `line`. A final line tells the shell whether it may offer file names
/// (`:0`) or not (`:4`).
pub fn answer(tool: &'static Command, line: &[OsString]) -> Result<()> {
    let Some((last, before)) = line[1..].split_last() else { return say(":0") };
    let last = last.to_string_lossy();
    // Drop each `=`, because bash splits `--name=value` into three words.
    let before: Vec<_> = before.iter().filter(|word| *word != "=").cloned().collect();
    let mut found = candidates(tool, &before, &last);
    found.retain(|(word, _)| word.starts_with(&*last) || last == "=");
    for (word, help) in &found {
        say(if line[0] == "__complete" && !help.is_empty() { format!("{word}\t{help}") } else { word.clone() })?;
    }
    say(if found.is_empty() { ":0" } else { ":4" })
}

fn candidates(tool: &'static Command, before: &[OsString], last: &str) -> Vec<(String, &'static str)> {
    let (args, _) = Args::find_command(tool, tool.name, before);
    let previous = before.last().and_then(|word| args.flag_without_value(word.as_encoded_bytes()));
    if let Some(flag) = previous.filter(|flag| flag.kind != Kind::Switch) {
        return flag.choices.iter().map(|choice| ((*choice).to_owned(), "")).collect();
    }
    if let Some(flag) = last.split_once('=').and_then(|(name, _)| args.flag_without_value(name.as_bytes())) {
        return flag.choices.iter().map(|choice| (format!("--{}={choice}", flag.name), "")).collect();
    }
    if last.starts_with('-') {
        return args.flags().map(|flag| (format!("--{}", flag.name), flag.help)).collect();
    }
    if args.command().name == COMPLETION.name {
        return SCRIPTS.iter().map(|(shell, _)| ((*shell).to_owned(), "")).collect();
    }
    args.command().commands().iter().map(|command| (command.name.to_owned(), command.summary())).collect()
}
