//! Writes profiles in pprof's format. It implements only the parts of `profile.proto` that a symbolized profile needs.
use std::{collections::BTreeMap, time::Duration};

use prost::Message;

#[derive(Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_types: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    samples: Vec<Sample>,
    #[prost(message, repeated, tag = "4")]
    locations: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    functions: Vec<Function>,
    /// The string table. All names in the profile are indexes into it.
    #[prost(string, repeated, tag = "6")]
    texts: Vec<String>,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
}

#[derive(Message)]
struct ValueType {
    #[prost(uint64, tag = "1")]
    name: u64,
    #[prost(uint64, tag = "2")]
    unit: u64,
}

#[derive(Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    locations: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    values: Vec<i64>,
}

#[derive(Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, optional, tag = "4")]
    line: Option<Line>,
}

#[derive(Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function: u64,
    #[prost(uint32, tag = "2")]
    number: u32,
}

#[derive(Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    name: u64,
    #[prost(uint64, tag = "4")]
    file: u64,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Frame {
    pub function: String,
    pub file: String,
    pub line: u32,
}

impl Frame {
    /// Returns the name to show for this frame. A short name such as `poll<T>` gets its file appended, because line
    /// tables have only short names, and pprof merges functions with the same name.
    fn name(&self) -> String {
        let short = self.function.split('<').next().unwrap_or_default();
        if short.is_empty() || short.contains("::") || self.file.is_empty() {
            return self.function.clone();
        }
        let start = self.file.rmatch_indices('/').nth(1).map_or(0, |(at, _)| at + 1);
        format!("{short} in {}", &self.file[start..])
    }
}

pub struct Writer {
    profile: Profile,
    /// The id assigned to each frame. It serves as both the location id and the function id in the profile.
    ids: BTreeMap<Frame, u64>,
}

impl Writer {
    /// Starts a profile in which each sample has two values. `values` gives their `(name, unit)`.
    pub fn new(values: [(&str, &str); 2], duration: Duration) -> Writer {
        let profile =
            Profile { texts: vec![String::new()], duration_nanos: duration.as_nanos() as i64, ..Profile::default() };
        let mut writer = Writer { profile, ids: BTreeMap::new() };
        for (name, unit) in values {
            let kind = ValueType { name: writer.text(name), unit: writer.text(unit) };
            writer.profile.sample_types.push(kind);
        }
        writer
    }

    /// Adds a sample. The innermost frame of `stack` comes first.
    pub fn add(&mut self, stack: impl Iterator<Item = Frame>, values: [i64; 2]) {
        let locations = stack.map(|frame| self.location(frame)).collect();
        self.profile.samples.push(Sample { locations, values: values.into() });
    }

    pub fn finish(self) -> Vec<u8> {
        self.profile.encode_to_vec()
    }

    fn location(&mut self, frame: Frame) -> u64 {
        if let Some(id) = self.ids.get(&frame) {
            return *id;
        }
        let id = self.ids.len() as u64 + 1;
        let function = Function { id, name: self.text(&frame.name()), file: self.text(&frame.file) };
        self.profile.functions.push(function);
        self.profile.locations.push(Location { id, line: Some(Line { function: id, number: frame.line }) });
        self.ids.insert(frame, id);
        id
    }

    fn text(&mut self, text: &str) -> u64 {
        self.profile.texts.push(text.to_owned());
        self.profile.texts.len() as u64 - 1
    }
}
