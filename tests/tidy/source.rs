//! Reads the text files of the repository, and blanks comments and literals in Rust code.
use std::{
    fs,
    ops::Range,
    path::{Path, PathBuf},
    sync::LazyLock,
};

/// Paths that are built, downloaded or recorded, and so are not held to the rules.
const GENERATED_PATHS: &[&str] = &[
    "node/proto/src/generated/messages",
    "node/proto/src/generated/services",
    "target",
    ".git",
    "tests/ecosystem/kubernetes/bin",
    "tests/reference-etcd/bin",
    "tests/data/histories",
    "reports/runs",
    "examples/python/.venv",
    "sim/page/node_modules",
    "sim/page/dist",
];
/// Names of files that tools write.
const GENERATED_NAMES: &[&str] = &["Cargo.lock", "go.sum", "package-lock.json"];

pub struct Tree {
    pub root: PathBuf,
    pub files: Vec<File>,
}

/// A text file.
pub struct File {
    /// The path relative to the repository's root, with forward slashes.
    pub path: String,
    pub text: String,
    /// The text of a Rust file with all comments and literals replaced by spaces, so that offsets and lines are
    /// preserved. It is empty for other files.
    pub code: String,
}

impl File {
    pub fn new(path: String, text: String) -> File {
        let code = if path.ends_with(".rs") { code_only(&text) } else { String::new() };
        File { path, text, code }
    }
}

pub static TREE: LazyLock<Tree> = LazyLock::new(|| {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned();
    let tree = Tree::read(&root);
    assert!(tree.find("tests/tidy/source.rs").is_some(), "{} is not the repository's root", root.display());
    tree
});

impl Tree {
    /// Returns a tree of these paths and texts, which need not be on disk.
    pub fn of(files: Vec<(String, String)>) -> Tree {
        let files = files.into_iter().map(|(path, text)| File::new(path, text)).collect();
        Tree { root: PathBuf::new(), files }
    }

    pub fn read(root: &Path) -> Tree {
        let mut tree = Tree { root: root.to_owned(), files: Vec::new() };
        tree.walk(root);
        tree.files.sort_by(|a, b| a.path.cmp(&b.path));
        tree
    }

    fn walk(&mut self, dir: &Path) {
        for entry in fs::read_dir(dir).expect("a directory of the tree") {
            let entry = entry.expect("an entry").path();
            let path = entry.strip_prefix(&self.root).expect("below the root").to_string_lossy().replace('\\', "/");
            let name = path.rsplit('/').next().expect("a name");
            if GENERATED_PATHS.contains(&path.as_str()) || GENERATED_NAMES.contains(&name) || entry.is_symlink() {
                continue;
            }
            if entry.is_dir() {
                self.walk(&entry);
            } else if let Ok(text) = fs::read_to_string(&entry) {
                self.files.push(File::new(path, text));
            }
        }
    }

    pub fn rust(&self) -> impl Iterator<Item = &File> {
        self.below("", ".rs")
    }

    pub fn below(&self, dir: &str, suffix: &str) -> impl Iterator<Item = &File> {
        self.files.iter().filter(move |file| file.path.starts_with(dir) && file.path.ends_with(suffix))
    }

    pub fn find(&self, path: &str) -> Option<&File> {
        self.files.iter().find(|file| file.path == path)
    }

    /// Returns whether there is such a text file, or a directory with one.
    pub fn has(&self, path: &str) -> bool {
        let path = path.trim_end_matches('/');
        self.files
            .iter()
            .any(|file| file.path.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
    }
}

/// Returns the line, counted from 1, in which an offset lies.
pub fn line_of(text: &str, offset: usize) -> usize {
    1 + text.as_bytes()[..offset].iter().filter(|&&byte| byte == b'\n').count()
}

/// Replaces every byte of comments and literals with a space, but keeps line feeds.
pub fn code_only(text: &str) -> String {
    let mut out = text.as_bytes().to_vec();
    for range in literals_and_comments(text) {
        out[range].iter_mut().filter(|byte| **byte != b'\n').for_each(|byte| *byte = b' ');
    }
    String::from_utf8(out).expect("whole literals were blanked")
}

/// Returns the byte range of each comment in Rust code.
pub fn comments(text: &str) -> impl Iterator<Item = Range<usize>> {
    literals_and_comments(text).into_iter().filter(|range| text.as_bytes()[range.start] == b'/')
}

fn literals_and_comments(text: &str) -> Vec<Range<usize>> {
    let mut ranges = Vec::new();
    let mut at = 0;
    while at < text.len() {
        let end = literal_or_comment_end(text.as_bytes(), at);
        ranges.extend(end.map(|end| at..end));
        at = end.unwrap_or(at + 1);
    }
    ranges
}

/// Returns the end of the comment or literal that starts at `at`; `None` if none starts there.
fn literal_or_comment_end(bytes: &[u8], at: usize) -> Option<usize> {
    let rest = &bytes[at..];
    let word_before = at > 0 && (bytes[at - 1].is_ascii_alphanumeric() || bytes[at - 1] == b'_');
    if rest.starts_with(b"//") {
        return Some(at + rest.iter().position(|&b| b == b'\n').unwrap_or(rest.len()));
    }
    if rest.starts_with(b"/*") {
        return Some(at + block_comment(rest));
    }
    match rest[0] {
        b'"' => Some(at + quoted(rest, b'"')),
        b'r' | b'b' | b'c' if !word_before => {
            let prefix = rest.iter().take_while(|b| matches!(b, b'r' | b'b' | b'c')).count();
            let hashes = rest[prefix..].iter().take_while(|&&b| b == b'#').count();
            let opens = rest.get(prefix + hashes) == Some(&b'"') && prefix <= 2 && rest[..prefix].contains(&b'r');
            opens.then(|| at + prefix + raw(&rest[prefix..], hashes))
        }
        // 'a', '\n' and 'é' are literals; 'a without a closing quote is a lifetime.
        b'\'' if rest.get(1) == Some(&b'\\') => Some(at + quoted(rest, b'\'')),
        b'\'' => {
            let char_len = std::str::from_utf8(&rest[1..rest.len().min(5)])
                .unwrap_or_else(|e| std::str::from_utf8(&rest[1..1 + e.valid_up_to()]).expect("valid up to there"))
                .chars()
                .next()?
                .len_utf8();
            (rest.get(1 + char_len) == Some(&b'\'')).then_some(at + char_len + 2)
        }
        _ => None,
    }
}

fn block_comment(rest: &[u8]) -> usize {
    let (mut depth, mut at) = (0usize, 0);
    while at < rest.len() {
        match &rest[at..rest.len().min(at + 2)] {
            b"/*" => (depth, at) = (depth + 1, at + 2),
            b"*/" => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
        if depth == 0 {
            break;
        }
    }
    at
}

/// Returns the length of a literal with escapes, including its quotes.
fn quoted(rest: &[u8], quote: u8) -> usize {
    let mut at = 1;
    while at < rest.len() && rest[at] != quote {
        at += if rest[at] == b'\\' { 2 } else { 1 };
    }
    (at + 1).min(rest.len())
}

/// Returns the length of `#"..."#`, which begins with `hashes` hashes.
fn raw(rest: &[u8], hashes: usize) -> usize {
    let end = [b"\"".as_slice(), &rest[..hashes]].concat();
    let body = &rest[hashes + 1..];
    let length = body.windows(end.len()).position(|window| window == end).unwrap_or(body.len() - end.len());
    hashes + 1 + length + end.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_literals_are_blanked() {
        #[track_caller]
        fn check(text: &str, code: &str) {
            let blanked = code_only(text);
            assert_eq!(blanked.len(), text.len());
            assert_eq!(blanked.split_whitespace().collect::<Vec<_>>().join(" "), code);
        }
        check("a // b\nc", "a c");
        check("a /* b /* c */ d */ e", "a e");
        check(r#"f("x\"y{", 'z', '\'', b'{')"#, "f( , , , b )");
        check("r#\"a \" {\"# + br\"{\" + r\"\\\" + hr", "+ + + hr");
        check("fn f<'a>(x: &'a str) { 'b: loop {} }", "fn f<'a>(x: &'a str) { 'b: loop {} }");
        check("'é' \"é{\" é", "é");
        check("\"open {", "");
    }

    #[test]
    fn lines_are_counted_from_one() {
        assert_eq!((line_of("a\nb\n", 0), line_of("a\nb\n", 2)), (1, 2));
    }
}
