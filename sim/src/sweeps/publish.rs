//! Writes the reports of many runs to files, and also to GitHub Actions when it runs in a job there.
use std::{
    env,
    fs::{self, OpenOptions},
    io::Write,
    path::Path,
};

use super::{
    report::{annotations, junit, markdown},
    totals::Totals,
};

/// Writes the reports to `dir`. In GitHub Actions, it also prints annotations to standard output if `prints` is true.
///
/// # Errors
/// Fails if a report cannot be written.
pub fn publish(totals: &Totals, dir: Option<&Path>, prints: bool) -> Result<(), String> {
    if let Some(dir) = dir {
        let write = |name: &str, text: String| {
            let path = dir.join(name);
            fs::write(&path, text).map_err(|error| format!("{}: cannot write the report: {error}", path.display()))
        };
        write("summary.md", markdown(totals))?;
        write("junit.xml", junit(totals).map_err(|error| format!("junit.xml: {error}"))?)?;
    }
    if env::var_os("GITHUB_ACTIONS").is_some() && prints {
        print!("{}", annotations(totals));
    }
    if let Some(path) = env::var_os("GITHUB_STEP_SUMMARY") {
        let file = OpenOptions::new().append(true).create(true).open(&path);
        let written = file.and_then(|mut file| file.write_all(markdown(totals).as_bytes()));
        written.map_err(|error| format!("{}: cannot write the summary: {error}", Path::new(&path).display()))?;
    }
    Ok(())
}
