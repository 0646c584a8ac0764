//! Embeds the scenarios in the binary, so that they are available without a checkout.
use std::{env, fmt::Write, fs, io, path::Path};

fn main() -> io::Result<()> {
    let folder = Path::new(&env::var("CARGO_MANIFEST_DIR").expect("cargo sets it")).join("../../scenarios");
    println!("cargo::rerun-if-changed=build.rs");
    // A changed scenario triggers a rebuild only in release builds. Other builds do not need one, because in a checkout
    // the program reads the scenario files from disk.
    if env::var("PROFILE").expect("cargo sets it") == "release" {
        println!("cargo::rerun-if-changed={}", folder.display());
    }
    let mut scenarios = Vec::new();
    for family in fs::read_dir(&folder)? {
        let family = family?;
        if !family.file_type()?.is_dir() {
            continue;
        }
        for file in fs::read_dir(family.path())? {
            let path = file?.path();
            if path.extension().is_none_or(|extension| extension != "toml") {
                continue;
            }
            let name = path.strip_prefix(&folder).expect("it is in this folder").with_extension("");
            scenarios.push((name.display().to_string(), fs::read_to_string(&path)?));
        }
    }
    scenarios.sort();
    let mut list = String::from("&[\n");
    for (name, text) in scenarios {
        writeln!(list, "({name:?}, {text:?}),").expect("writing to a String cannot fail");
    }
    let out = env::var("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&out).join("scenarios.rs"), list + "]")
}
