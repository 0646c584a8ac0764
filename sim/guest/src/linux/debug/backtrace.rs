//! Unwinds the stack of a stopped thread, and names its functions.
//!
//! A frame is unwound by the table `.eh_frame` of its file. Go and generated code have no such table, but keep frame
//! pointers. Names and lines come from the debug information, or else from the symbols or from Go's table.
use std::{collections::BTreeMap, fmt, fs::File, os::fd::AsRawFd, sync::Arc};

use addr2line::Loader;
use gimli::{CfaRule, RegisterRule, UnwindContext, UnwindSection, X86_64};

use crate::linux::{
    abi::field,
    code::{Code, Elf, Module, go},
    tracee::{Registers, Tracee},
};

const FRAMES_MAX: usize = 16;

/// The frames of a thread, the innermost first. Looking up their names is slow, and is left to [`fmt::Display`].
#[derive(Clone)]
pub struct Backtrace(Vec<Frame>);

#[derive(Clone)]
enum Frame {
    /// The address is that in the file.
    InFile {
        path: String,
        file: Arc<File>,
        address: u64,
    },
    Elsewhere {
        address: u64,
    },
}

/// The registers that unwinding needs.
#[derive(Clone, Copy)]
struct Position {
    instruction: u64,
    stack: u64,
    frame: u64,
}

pub fn backtrace(tracee: &Tracee, code: &Code, registers: &Registers) -> Backtrace {
    let word = |address: u64| field::<u64>(&tracee.read_range(&(address..address.checked_add(8)?)), 0).ok();
    let mut frames = Vec::new();
    let mut next = Some(Position { instruction: registers.rip, stack: registers.rsp, frame: registers.rbp });
    while let Some(position) = next.filter(|_| frames.len() < FRAMES_MAX) {
        let found = code.module_at(position.instruction).and_then(|it| unwind_in(it, position, &word));
        let (frame, by_table) = found.unwrap_or((Frame::Elsewhere { address: position.instruction }, None));
        let by_pointer = || {
            let stack = position.frame.checked_add(16)?;
            Some(Position { instruction: word(stack - 8)?, stack, frame: word(position.frame)? })
        };
        frames.push(frame);
        let caller = by_table.unwrap_or_else(by_pointer).filter(|it| it.stack > position.stack && it.instruction > 0);
        // A return address may already belong to the next line, or to the next function.
        next = caller.map(|caller| Position { instruction: caller.instruction - 1, ..caller });
    }
    Backtrace(frames)
}

/// Returns the frame, and what the file's table says about its caller. The table may say that there is none.
fn unwind_in(
    module: &Module,
    position: Position,
    word: &dyn Fn(u64) -> Option<u64>,
) -> Option<(Frame, Option<Option<Position>>)> {
    let unwind = |elf: &Elf<'_>| {
        let address = elf.address_of(position.instruction - module.range.start + module.offset)?;
        let frame = Frame::InFile { path: module.path.clone(), file: module.file.clone(), address };
        let mut context = UnwindContext::new();
        let row = elf.eh_frame().and_then(|(table, bases)| {
            table.unwind_info_for_address(&bases, &mut context, address, UnwindSection::cie_from_offset).ok().cloned()
        });
        let caller = row.map(|row| {
            let stack = match *row.cfa() {
                CfaRule::RegisterAndOffset { register: X86_64::RSP, offset } => {
                    position.stack.wrapping_add_signed(offset)
                }
                CfaRule::RegisterAndOffset { register: X86_64::RBP, offset } => {
                    position.frame.wrapping_add_signed(offset)
                }
                _ => return None,
            };
            let saved = |register| match row.register(register) {
                Some(RegisterRule::Offset(offset)) => word(stack.wrapping_add_signed(offset)),
                _ => None,
            };
            Some(Position {
                instruction: saved(X86_64::RA)?,
                stack,
                frame: saved(X86_64::RBP).unwrap_or(position.frame),
            })
        });
        Some((frame, caller))
    };
    Elf::read(&module.file, unwind)?
}

/// Returns the functions at an address of a file with their lines, the innermost of inlined ones first.
fn names(loader: Option<&Loader>, file: &File, address: u64) -> Vec<String> {
    let mut names = Vec::new();
    let mut frames = loader.and_then(|loader| loader.find_frames(address).ok());
    while let Some(Ok(Some(frame))) = frames.as_mut().map(|frames| frames.next()) {
        let Some(Ok(function)) = frame.function.as_ref().map(|function| function.demangle()) else { continue };
        let line = frame.location.and_then(|place| Some(format!(" at {}:{}", place.file?, place.line?)));
        names.push(format!("{function}{}", line.unwrap_or_default()));
    }
    if names.is_empty() {
        let name = Elf::read(file, |elf| go::function_at(elf, address).or_else(|| elf.symbol(address))).flatten();
        names.extend(name.map(|name| addr2line::demangle_auto(name.into(), None).into_owned()));
    }
    names
}

/// Writes a line for each function. Each line begins with a line break.
impl fmt::Display for Backtrace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut loaders = BTreeMap::new();
        for frame in &self.0 {
            match frame {
                Frame::Elsewhere { address } => write!(f, "\n  in generated or unknown code at {address:#x}")?,
                Frame::InFile { path, file, address } => {
                    let open = || Loader::new(format!("/proc/self/fd/{}", file.as_raw_fd())).ok();
                    let names = names(loaders.entry(path).or_insert_with(open).as_ref(), file, *address);
                    let file_name = path.rsplit('/').next().unwrap_or_default();
                    if names.is_empty() {
                        write!(f, "\n  in {address:#x} ({file_name})")?;
                    }
                    names.iter().try_for_each(|name| write!(f, "\n  in {name} ({file_name})"))?;
                }
            }
        }
        if self.0.len() == FRAMES_MAX { f.write_str("\n  and perhaps further frames") } else { Ok(()) }
    }
}
