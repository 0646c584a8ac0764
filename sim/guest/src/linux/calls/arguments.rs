//! Passes the registers of a system call to a function as typed arguments, and describes them for the trace.
use std::fmt::Write;

use crate::linux::{
    abi::{Address, Answer, Fd, Flags, Mode},
    kernel::Kernel,
};

pub struct Arguments {
    registers: [u64; 6],
    formats: &'static [Format],
}

/// How an argument is shown.
#[derive(Clone, Copy)]
pub enum Format {
    Int,
    Long,
    Descriptor,
    Flags,
    Mode,
    Address,
}

pub trait Argument {
    const FORMAT: Format;

    fn from_register(register: u64) -> Self;
}

/// Converts a handler's result to the return value of a successful system call. `()` becomes 0.
pub trait Value {
    fn into_register(self) -> i64;
}

/// A function that implements a system call. `Types` is the tuple of its parameter types after `&mut Kernel`.
pub trait Handler<Types> {
    const FORMATS: &'static [Format];

    fn call(self, kernel: &mut Kernel, registers: &[u64; 6]) -> Answer;
}

impl Arguments {
    /// Wraps the argument registers. Until a handler supplies their types, the trace shows the first three as
    /// addresses.
    pub fn new(registers: [u64; 6]) -> Arguments {
        Arguments { registers, formats: &[Format::Address; 3] }
    }

    pub fn pass<Types, H: Handler<Types>>(&mut self, kernel: &mut Kernel, handler: H) -> Answer {
        self.formats = H::FORMATS;
        handler.call(kernel, &self.registers)
    }

    /// Formats the arguments for the trace. An address that is listed in `shown` is replaced by the text given there.
    pub fn describe(&self, shown: &[(Address, String)]) -> String {
        let mut text = String::with_capacity(128);
        for (format, value) in self.formats.iter().zip(self.registers) {
            if !text.is_empty() {
                text.push_str(", ");
            }
            let written = match format {
                Format::Descriptor if Fd::from_register(value) == Fd::CWD => text.write_str("AT_FDCWD"),
                Format::Int | Format::Descriptor => write!(text, "{}", value as i32),
                Format::Long => write!(text, "{}", value as i64),
                Format::Flags => write!(text, "{:#x}", value as i32),
                Format::Mode => write!(text, "0{:o}", value as u16),
                Format::Address if value == 0 => text.write_str("NULL"),
                Format::Address => match shown.iter().find(|(address, _)| address.0 == value) {
                    Some((_, target)) => text.write_str(target),
                    None => write!(text, "{value:#x}"),
                },
            };
            written.expect("a string takes any text");
        }
        text
    }
}

macro_rules! argument {
    ($type:ty, $format:ident, $wrap:expr) => {
        impl Argument for $type {
            const FORMAT: Format = Format::$format;

            fn from_register(register: u64) -> $type {
                $wrap(register as _)
            }
        }
    };
}

argument!(i32, Int, std::convert::identity);
argument!(u32, Int, std::convert::identity);
argument!(i64, Long, std::convert::identity);
argument!(usize, Long, std::convert::identity);
argument!(Fd, Descriptor, Fd);
argument!(Flags, Flags, Flags);
argument!(Mode, Mode, Mode);
argument!(Address, Address, Address);

impl Value for i64 {
    fn into_register(self) -> i64 {
        self
    }
}

impl Value for usize {
    fn into_register(self) -> i64 {
        self as i64
    }
}

impl Value for () {
    fn into_register(self) -> i64 {
        0
    }
}

macro_rules! handler {
    ($($type:ident $index:literal),*) => {
        impl<H: Fn(&mut Kernel, $($type),*) -> Answer<V>, V: Value, $($type: Argument),*> Handler<($($type,)*)> for H {
            const FORMATS: &'static [Format] = &[$($type::FORMAT),*];

            fn call(self, kernel: &mut Kernel, _registers: &[u64; 6]) -> Answer {
                self(kernel, $($type::from_register(_registers[$index])),*).map(V::into_register)
            }
        }
    };
}

handler!();
handler!(A 0);
handler!(A 0, B 1);
handler!(A 0, B 1, C 2);
handler!(A 0, B 1, C 2, D 3);
handler!(A 0, B 1, C 2, D 3, E 4);
handler!(A 0, B 1, C 2, D 3, E 4, F 5);
