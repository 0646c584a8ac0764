//! The Rust code for the `.proto` files is committed, so that building detcd needs no protobuf compiler.
use super::source::TREE;
use std::{fs, path::Path};

#[test]
fn generated_code_is_up_to_date() {
    let mut outdated = Vec::new();
    for made in ["messages", "services"] {
        let committed = &format!("node/proto/src/generated/{made}");
        let made = Path::new(env!("OUT_DIR")).join(made);
        for name in names(&made).into_iter().chain(names(&TREE.root.join(committed))) {
            let path = TREE.root.join(committed).join(&name);
            match fs::read(made.join(&name)) {
                Ok(new) if fs::read(&path).ok().as_ref() == Some(&new) => continue,
                Ok(new) => fs::write(&path, new).expect("the tree can be written"),
                Err(_) => fs::remove_file(&path).expect("the tree can be written"),
            }
            outdated.push(format!("{committed}/{name}"));
        }
    }
    assert!(outdated.is_empty(), "these files were outdated and are written anew, so commit them: {outdated:#?}");
}

fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("a folder");
    entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("an ordinary name")).collect()
}
