//! Measures functions by counting braces, which is enough for code that compiles.
use super::source::{File, line_of};
use regex::Regex;
use std::sync::LazyLock;

static FUNCTION: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\bfn\s+(\w+)").expect("a valid pattern"));

pub struct Function {
    pub name: String,
    pub line: usize,
    /// The number of lines from `fn` to the closing brace.
    pub lines: usize,
    /// The offset of `fn`.
    pub start: usize,
    /// The offset of the closing brace.
    pub end: usize,
}

/// Returns every function that has a body, including methods and inner functions.
pub fn functions(file: &File) -> Vec<Function> {
    let found = FUNCTION.captures_iter(&file.code).filter_map(|captures| {
        let start = captures.get(0).expect("the match").start();
        let end = body_end(&file.code, start)?;
        let (first, last) = (line_of(&file.code, start), line_of(&file.code, end));
        Some(Function { name: captures[1].to_owned(), line: first, lines: last - first + 1, start, end })
    });
    found.collect()
}

/// Returns the offset of the body's closing brace, or `None` for a function without a body. Within a signature, braces
/// and `;` occur only inside brackets.
fn body_end(code: &str, start: usize) -> Option<usize> {
    let (mut nested, mut braces) = (0, 0);
    for (offset, byte) in code.bytes().enumerate().skip(start) {
        match byte {
            b'(' | b'[' => nested += 1,
            b')' | b']' => nested -= 1,
            b';' if nested == 0 && braces == 0 => return None,
            b'{' if nested == 0 => braces += 1,
            b'}' if nested == 0 => {
                braces -= 1;
                if braces == 0 {
                    return Some(offset);
                }
            }
            _ => {}
        }
    }
    None
}

#[test]
fn only_functions_with_a_body_are_measured() {
    let text = "trait T {\n    fn a(x: [u8; 4]);\n    fn b() {}\n}\nfn c(\n    X { x }: X<[u8; 2]>,\n) -> fn(u8) {\n    \"}\";\n    if x {}\n}\n";
    let file = File::new("x.rs".to_owned(), text.to_owned());
    let found: Vec<_> = functions(&file).into_iter().map(|f| (f.name, f.line, f.lines)).collect();
    assert_eq!(found, [("b".to_owned(), 3, 1), ("c".to_owned(), 5, 6)]);
}
