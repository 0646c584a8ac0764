//! Finds dependency cycles in a crate: modules that depend on each other, directly or through others.
//!
//! A module depends on what its code names through `crate::`, `super::` or `self::`; test code does not count. Only
//! siblings are compared: when `a::b` uses `c::d`, then `a` depends on `c`. A module and its own submodules are one
//! unit. An item that a module re-exports belongs to the submodule that has it. Items of the crate's root, re-exports
//! included, belong to no module.
use super::{
    modules,
    source::{File, Tree, line_of},
};
use regex::Regex;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::LazyLock,
};

const TEST_ATTRIBUTE: &str = "#[cfg(test)]";
static TEST_MODULE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"#\[cfg\(test\)\]\s*(?:pub(?:\([\w\s]+\))?\s+)?mod\s+(\w+)\s*;").expect("a valid pattern")
});
static USE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\buse\s+([^;]+);").expect("a valid pattern"));
static PATH: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\b(?:crate|super|self)(?:\s*::\s*\w+)+").expect("a valid pattern"));

/// The names from the crate's root down to a module; empty for the root itself.
type ModulePath = Vec<String>;

/// A dependency of a module on one of its siblings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dependency<'a> {
    pub from: String,
    pub to: String,
    /// The file with the first Rust path that causes the dependency.
    pub file: &'a str,
    /// The line of the first Rust path that causes the dependency.
    pub line: usize,
    /// The text of the first Rust path that causes the dependency.
    pub path: String,
    /// The number of paths that cause the dependency.
    pub count: usize,
}

/// For each module that is part of a cycle, returns its shortest cycle as a list of dependencies. A cycle is left out
/// if it shares a dependency with a shorter cycle, because removing that dependency would break both.
pub fn circles(tree: &Tree) -> Vec<Vec<Dependency<'_>>> {
    let roots = tree.below("", "Cargo.toml").flat_map(|manifest| modules::roots(tree, manifest));
    let mut found = Vec::new();
    for root in roots.collect::<BTreeSet<_>>() {
        for siblings in dependencies(tree, &root).into_values() {
            let circles = siblings.keys().filter_map(|module| shortest_circle(&siblings, module));
            let mut reported = BTreeSet::new();
            for (_, circle) in circles.map(|circle| (circle.len(), circle)).collect::<BTreeSet<_>>() {
                let next = circle.iter().cycle().skip(1).cloned();
                let steps: Vec<_> = circle.iter().cloned().zip(next).collect();
                if steps.iter().all(|step| !reported.contains(step)) {
                    found.push(steps.iter().map(|(from, to)| siblings[from][to].clone()).collect());
                    reported.extend(steps);
                }
            }
        }
    }
    found
}

type Siblings<'a> = BTreeMap<String, BTreeMap<String, Dependency<'a>>>;

/// Returns, for each parent module, the dependencies among its children.
fn dependencies<'a>(tree: &'a Tree, root: &str) -> BTreeMap<ModulePath, Siblings<'a>> {
    let folder = &root[..root.rfind('/').map_or(0, |slash| slash + 1)];
    let files = modules::reached(tree, root).into_iter().filter(|path| path != root);
    let mut modules: BTreeMap<ModulePath, &File> = files
        .filter_map(|path| Some((module_path(path.strip_prefix(folder)?), tree.find(&path).expect("it was reached"))))
        .collect();
    for test in modules.iter().flat_map(|(module, file)| test_modules(module, file)).collect::<Vec<_>>() {
        modules.retain(|module, _| !module.starts_with(&test));
    }
    let mut found: BTreeMap<ModulePath, Siblings> = BTreeMap::new();
    for (module, file) in &modules {
        for (names, line) in paths(&file.code) {
            let target = resolve(module, &names, &modules);
            let shared = module.iter().zip(&target).take_while(|(a, b)| a == b).count();
            let (Some(from), Some(to)) = (module.get(shared), target.get(shared)) else { continue };
            let siblings = found.entry(module[..shared].to_vec()).or_default();
            let (path, file) = (names.join("::"), file.path.as_str());
            let new = Dependency { from: from.clone(), to: to.clone(), file, line, path, count: 0 };
            siblings.entry(from.clone()).or_default().entry(to.clone()).or_insert(new).count += 1;
        }
    }
    found
}

/// Converts a file path to a module path. Both `a/b.rs` and `a/b/mod.rs` become `["a", "b"]`.
fn module_path(path: &str) -> ModulePath {
    let path = path.strip_suffix(".rs").unwrap_or(path);
    path.strip_suffix("/mod").unwrap_or(path).split('/').map(str::to_owned).collect()
}

/// Returns the submodules that have their own files and are compiled only for tests.
fn test_modules(module: &[String], file: &File) -> Vec<ModulePath> {
    let names = TEST_MODULE.captures_iter(&file.code).map(|item| item[1].to_owned());
    names.map(|name| [module, &[name]].concat()).collect()
}

/// Returns every path outside of test code that starts with `crate`, `super` or `self`, with its line. A path that
/// occurs twice in a line counts once.
fn paths(code: &str) -> BTreeSet<(Vec<String>, usize)> {
    let code = without_test_items(code);
    let mut found = Vec::new();
    for tree in USE.captures_iter(&code) {
        let tree = tree.get(1).expect("the group always matches");
        expand(tree.as_str(), tree.start(), &[], &mut found);
    }
    let braced = |found: &regex::Match| code[found.end()..].trim_start().starts_with("::");
    let plain = PATH.find_iter(&code).filter(|found| !braced(found));
    found.extend(plain.map(|path| (segments(path.as_str()), path.start())));
    let relative = |name: &String| ["crate", "super", "self"].contains(&name.as_str());
    let found = found.into_iter().filter(|(names, _)| names.first().is_some_and(relative));
    found.map(|(names, offset)| (names, line_of(&code, offset))).collect()
}

fn segments(path: &str) -> Vec<String> {
    path.split("::").map(|name| name.trim().to_owned()).collect()
}

/// Expands a use tree into paths. For example, `a::{b, c::d as e}` gives `a::b` and `a::c::d`.
fn expand(tree: &str, offset: usize, prefix: &[String], found: &mut Vec<(Vec<String>, usize)>) {
    let (mut depth, mut start) = (0, 0);
    for (at, char) in tree.char_indices().chain([(tree.len(), ',')]) {
        match char {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                let branch = &tree[start..at];
                let offset = offset + start + (branch.len() - branch.trim_start().len());
                start = at + 1;
                if let Some((path, inner)) = branch.split_once('{') {
                    let path = path.trim().trim_end_matches("::");
                    let prefix = if path.is_empty() { prefix.to_vec() } else { [prefix, &segments(path)].concat() };
                    let inner = &inner[..inner.rfind('}').unwrap_or(inner.len())];
                    let inner_offset = offset + branch.trim_start().find('{').expect("it was split there") + 1;
                    expand(inner, inner_offset, &prefix, found);
                } else if let Some(path) = branch.split(" as ").next().filter(|path| !path.trim().is_empty()) {
                    let mut names = [prefix, &segments(path)].concat();
                    // The path `a::{self}` means `a`.
                    names.pop_if(|name| name == "self" && !prefix.is_empty());
                    found.push((names, offset));
                }
            }
            _ => {}
        }
    }
}

/// Replaces every item under `#[cfg(test)]` with spaces, so that offsets are preserved.
fn without_test_items(code: &str) -> String {
    let mut out = code.as_bytes().to_vec();
    for (start, _) in code.match_indices(TEST_ATTRIBUTE) {
        let (mut depth, mut end) = (0, code.len());
        for (offset, byte) in code.bytes().enumerate().skip(start) {
            match byte {
                b'{' | b'[' | b'(' => depth += 1,
                b'}' | b']' | b')' => depth -= 1,
                _ => {}
            }
            // A negative depth means that the item was the last field of a struct.
            if depth < 0 || depth == 0 && matches!(byte, b';' | b'}') {
                end = offset + 1;
                break;
            }
        }
        out[start..end].iter_mut().filter(|byte| **byte != b'\n').for_each(|byte| *byte = b' ');
    }
    String::from_utf8(out).expect("whole items were blanked")
}

/// Returns the deepest module that a path leads to. If that module re-exports the item from a submodule, the path is
/// followed into the submodule.
fn resolve(module: &[String], names: &[String], modules: &BTreeMap<ModulePath, &File>) -> ModulePath {
    let mut target = if names[0] == "crate" { Vec::new() } else { module.to_vec() };
    for name in names {
        match name.as_str() {
            "crate" | "self" => {}
            "super" => drop(target.pop()),
            name => {
                target.push(name.to_owned());
                if !modules.contains_key(&target) {
                    target.pop();
                    return origin(&target, name, modules).unwrap_or(target);
                }
            }
        }
    }
    target
}

/// Returns the submodule from which a module imports this name.
fn origin(module: &[String], name: &str, modules: &BTreeMap<ModulePath, &File>) -> Option<ModulePath> {
    let mut imports = Vec::new();
    for tree in USE.captures_iter(&modules.get(module)?.code) {
        expand(&tree[1], 0, &[], &mut imports);
    }
    let (names, _) = imports.iter().find(|(names, _)| {
        let is_below = names[0] == "self" || modules.contains_key(&[module, &names[..1]].concat());
        is_below && names.len() > 1 && names.last().is_some_and(|last| last == name)
    })?;
    Some(resolve(module, names, modules))
}

/// Returns the shortest cycle from a module back to itself. The start is not repeated at the end, and the cycle is
/// rotated so that the smallest name comes first.
fn shortest_circle(siblings: &Siblings, start: &String) -> Option<Vec<String>> {
    let mut ways = VecDeque::from([vec![start.clone()]]);
    let mut seen = BTreeSet::new();
    while let Some(way) = ways.pop_front() {
        let last = way.last().expect("a way has a start");
        for next in siblings.get(last).into_iter().flat_map(BTreeMap::keys) {
            if next == start {
                let mut circle = way;
                let smallest = (0..circle.len()).min_by_key(|&at| &circle[at]).expect("a way has a start");
                circle.rotate_left(smallest);
                return Some(circle);
            }
            if seen.insert(next.clone()) {
                ways.push_back([&way[..], std::slice::from_ref(next)].concat());
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that a crate `c` with these modules has the expected cycles, written as `file:line: from -> to`.
    #[track_caller]
    fn check(modules: &[(&str, &str)], expected: &[&str]) {
        let names = modules.iter().filter(|(name, _)| !name.contains('/')).map(|(name, _)| format!("mod {name};"));
        let root = ("c/src/lib.rs".to_owned(), names.collect::<String>() + "pub use a::Item;");
        let files = modules.iter().map(|(name, text)| (format!("c/src/{name}.rs"), (*text).to_owned()));
        let files = files.chain([root, ("c/Cargo.toml".to_owned(), String::new())]);
        let tree = Tree::of(files.collect());
        let circles = circles(&tree);
        let steps = circles.iter().flatten().map(|d| format!("{}:{}: {} -> {}", d.file, d.line, d.from, d.to));
        assert_eq!(steps.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_circle_is_found() {
        let mutual = ["c/src/a.rs:2: a -> b", "c/src/b.rs:1: b -> a"];
        check(&[("a", "\nuse crate::b::Item;"), ("b", "use crate::a;")], &mutual);
        check(&[("a", "use crate::{\n    b::{self, Item},\n};"), ("b", "fn f() -> super::a::Item {}")], &mutual);
        let three = ["c/src/a.rs:1: a -> b", "c/src/b.rs:1: b -> d", "c/src/d.rs:1: d -> a"];
        check(&[("a", "use super::b;"), ("b", "use super::d;"), ("d", "use super::a;")], &three);
        // Cycles are also found below the crate's top-level modules.
        let inner = [("a", "mod x; mod y;"), ("a/x", "use super::y::Item;"), ("a/y", "use crate::a::x;")];
        check(&inner, &["c/src/a/x.rs:1: x -> y", "c/src/a/y.rs:1: y -> x"]);
        let exported =
            [("a", "mod x; mod y; pub use self::{x::X, y::Y};"), ("a/x", "use super::Y;"), ("a/y", "use super::X;")];
        check(&exported, &["c/src/a/x.rs:1: x -> y", "c/src/a/y.rs:1: y -> x"]);
        let deep = [("a", "mod b;"), ("a/b", "mod x; mod y;"), ("a/b/x", "use super::y;"), ("a/b/y", "use super::x;")];
        check(&deep, &["c/src/a/b/x.rs:1: x -> y", "c/src/a/b/y.rs:1: y -> x"]);
    }

    #[test]
    fn tests_the_root_and_submodules_make_no_circle() {
        check(&[("a", "use crate::b::Item;"), ("b", "#[cfg(test)]\nmod tests { use crate::a; }")], &[]);
        check(&[("a", "use crate::b::Item;"), ("b", "#[cfg(test)]\nmod tests;"), ("b/tests", "use crate::a;")], &[]);
        check(&[("a", "use crate::b::Item;"), ("b", "use crate::Item;")], &[]);
        check(&[("a", "mod x; use self::x::Item;"), ("a/x", "use super::Other;")], &[]);
    }
}
