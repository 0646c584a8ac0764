//! Prints an answer in the format of `--write-out`. etcd's formats are in `etcdctl/ctlv3/command/printer.go` and the
//! files beside it.
//!
//! A command supplies a way to print its answer for each output format that it supports. Only the format that the user
//! chose is computed.
use std::{
    fmt::Display,
    io::{self, Write},
};

use prost::Message;

use crate::{
    command::{Args, Flag, text},
    error::{BAD_VALUE, Error, Result, describe},
    go, table,
};

const FORMATS: [(&str, Format); 5] = [
    ("simple", Format::Simple),
    ("fields", Format::Fields),
    ("json", Format::Json),
    ("protobuf", Format::Protobuf),
    ("table", Format::Table),
];

pub const WRITE_OUT: Flag =
    text("write-out", "simple", "format of the output: simple, fields, json, protobuf or table")
        .letter(b'w')
        .choices(&["simple", "fields", "json", "protobuf", "table"]);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

#[derive(Debug, Clone, Copy)]
pub struct Printer {
    pub format: Format,
    /// Whether keys, values and ids are printed in hexadecimal.
    pub hex: bool,
}

#[must_use]
pub struct Answer {
    printer: Printer,
    /// The text to print. `None` until the command has supplied the answer in the output format that the user chose.
    text: Option<Text>,
}

pub struct Text {
    bytes: Vec<u8>,
    pub hex: bool,
}

impl Printer {
    pub fn new(args: &Args) -> Result<Printer> {
        let name = args.text("write-out");
        let unknown = || Error::new(BAD_VALUE, "unsupported output format").advise(WRITE_OUT.help);
        let (_, format) = FORMATS.into_iter().find(|(known, _)| *known == name).ok_or_else(unknown)?;
        Ok(Printer { format, hex: args.is_given("hex") && args.switch("hex") })
    }

    pub fn answer(self) -> Answer {
        Answer { printer: self, text: None }
    }
}

impl Answer {
    fn form(mut self, format: Format, write: impl FnOnce(&mut Text)) -> Answer {
        if format == self.printer.format {
            write(self.text.insert(Text { bytes: Vec::new(), hex: self.printer.hex }));
        }
        self
    }

    pub fn simple(self, write: impl FnOnce(&mut Text)) -> Answer {
        self.form(Format::Simple, write)
    }

    /// Sets the answer in the `simple` output format to a single line.
    pub fn line(self, line: impl Display) -> Answer {
        self.simple(|text| text.line(line))
    }

    pub fn table(self, write: impl FnOnce(&mut Text)) -> Answer {
        self.form(Format::Table, write)
    }

    pub fn fields(self, write: impl FnOnce(&mut Text)) -> Answer {
        self.form(Format::Fields, write)
    }

    pub fn json(self, json: impl FnOnce() -> String) -> Answer {
        self.form(Format::Json, |text| text.line(json()))
    }

    pub fn protobuf(self, message: &impl Message) -> Answer {
        self.form(Format::Protobuf, |text| text.bytes = message.encode_to_vec())
    }

    /// Supplies the output for two formats: `table` draws `rows` under `titles`, and `simple` prints each row as a
    /// comma-separated line.
    pub fn rows(self, titles: &[&str], rows: &[Vec<String>]) -> Answer {
        let answer = self.simple(|text| rows.iter().for_each(|row| text.line(row.join(", "))));
        answer.table(|text| text.bytes = table::draw(titles, rows).into())
    }

    pub fn print(self) -> Result<()> {
        let (name, _) = FORMATS.into_iter().find(|(_, format)| *format == self.printer.format).expect("all are listed");
        let lacking = || {
            let advice = "the command has run, but its answer has no such format; leave out --write-out";
            Error::new(BAD_VALUE, format!("{name} not supported as output format")).advise(advice)
        };
        print(&self.text.ok_or_else(lacking)?.bytes)
    }
}

impl Text {
    pub fn line(&mut self, line: impl Display) {
        writeln!(self.bytes, "{line}").expect("a Vec grows");
    }

    /// Writes the parts one after another, followed by a newline. They need not be UTF-8.
    pub fn raw(&mut self, parts: &[&[u8]]) {
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.bytes.push(b'\n');
    }

    /// Writes a key or a value on a line of its own, in hexadecimal if `hex` is set.
    pub fn data(&mut self, data: &[u8]) {
        if self.hex {
            data.iter().for_each(|byte| write!(self.bytes, "\\x{byte:02x}").expect("a Vec grows"));
        }
        self.raw(&[if self.hex { &[] } else { data }]);
    }

    pub fn field(&mut self, name: &str, value: impl Display) {
        self.line(format_args!("\"{name}\" : {value}"));
    }

    pub fn quoted(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.field(name, go::quote(value.as_ref()));
    }
}

/// Writes to standard output and flushes it.
pub fn print(bytes: &[u8]) -> Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| match error.kind() {
        // The reader has closed the pipe, as `head` does once it has enough. Exit with the code that a shell reports
        // for a process that SIGPIPE has ended.
        io::ErrorKind::BrokenPipe => Error::new(128 + libc::SIGPIPE as u8, ""),
        _ => Error::failed(format!("write standard output: {}", describe(&error))),
    })
}

/// Prints a line that is the same in every format.
pub fn say(line: impl Display) -> Result<()> {
    print(format!("{line}\n").as_bytes())
}
