//! pprof's format: the messages of `profile.proto`, compressed with gzip.
//!
//! Samples refer to locations, locations to functions, and functions to texts, each by its number.

use std::collections::HashMap;
use std::io::Write as _;
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;

use crate::names::{self, Names};
use crate::{CodeFile, FREQUENCY, Samples};

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_type: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    sample: Vec<Sample>,
    #[prost(message, repeated, tag = "3")]
    mapping: Vec<Mapping>,
    #[prost(message, repeated, tag = "4")]
    location: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    function: Vec<FunctionRecord>,
    #[prost(string, repeated, tag = "6")]
    string_table: Vec<String>,
    #[prost(int64, tag = "9")]
    time_nanos: i64,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(message, optional, tag = "11")]
    period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct ValueType {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(int64, tag = "2")]
    unit: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    location_id: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    value: Vec<i64>,
}

/// A file with code. Tools can find names that are missing here by its build ID.
#[derive(Clone, Copy, PartialEq, Message)]
struct Mapping {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    memory_start: u64,
    #[prost(uint64, tag = "3")]
    memory_limit: u64,
    #[prost(uint64, tag = "4")]
    file_offset: u64,
    #[prost(int64, tag = "5")]
    filename: i64,
    #[prost(int64, tag = "6")]
    build_id: i64,
    #[prost(bool, tag = "7")]
    has_functions: bool,
    #[prost(bool, tag = "8")]
    has_filenames: bool,
    #[prost(bool, tag = "9")]
    has_line_numbers: bool,
    #[prost(bool, tag = "10")]
    has_inline_frames: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    mapping_id: u64,
    #[prost(uint64, tag = "3")]
    address: u64,
    /// More than one if functions were inlined; the innermost is first.
    #[prost(message, repeated, tag = "4")]
    line: Vec<Line>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function_id: u64,
    #[prost(int64, tag = "2")]
    line: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct FunctionRecord {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "2")]
    name: i64,
    #[prost(int64, tag = "3")]
    system_name: i64,
    #[prost(int64, tag = "4")]
    filename: i64,
}

/// Encodes samples that were taken during `took`.
pub(crate) fn encode(samples: &Samples, started: SystemTime, took: Duration) -> Vec<u8> {
    let mut tables = Tables::new(&samples.files);
    // The first text must be empty.
    tables.text("");
    let mut value_type = |kind, unit| ValueType { kind: tables.text(kind), unit: tables.text(unit) };
    let count = value_type("samples", "count");
    let cpu = value_type("cpu", "nanoseconds");
    let period = i64::from(1_000_000_000 / FREQUENCY);
    let sample = |(stack, count): (&Vec<u64>, &i64)| Sample {
        location_id: stack.iter().map(|address| tables.location(*address)).collect(),
        value: vec![*count, count * period],
    };
    let sample = samples.stacks.iter().map(sample).collect();
    let mapping = samples.files.iter().zip(1..).map(|(file, id)| tables.mapping(file, id)).collect();
    let nanos = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    let profile = Profile {
        sample_type: vec![count, cpu],
        sample,
        mapping,
        location: tables.locations,
        function: tables.functions,
        string_table: tables.texts,
        time_nanos: nanos(started.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()),
        duration_nanos: nanos(took),
        period_type: Some(cpu),
        period,
    };
    let mut compressed = GzEncoder::new(Vec::new(), Compression::default());
    let written = compressed.write_all(&profile.encode_to_vec()).and_then(|()| compressed.finish());
    written.expect("writing to memory cannot fail")
}

/// Texts, functions and locations with their numbers.
struct Tables<'a> {
    names: Names<'a>,
    texts: Vec<String>,
    text_numbers: HashMap<String, i64>,
    functions: Vec<FunctionRecord>,
    /// By name and file.
    function_ids: HashMap<(i64, i64), u64>,
    locations: Vec<Location>,
    /// By address.
    location_ids: HashMap<u64, u64>,
}

impl<'a> Tables<'a> {
    fn new(files: &'a [CodeFile]) -> Self {
        Self {
            names: Names::new(files),
            texts: Vec::new(),
            text_numbers: HashMap::new(),
            functions: Vec::new(),
            function_ids: HashMap::new(),
            locations: Vec::new(),
            location_ids: HashMap::new(),
        }
    }

    fn text(&mut self, text: &str) -> i64 {
        if let Some(number) = self.text_numbers.get(text) {
            return *number;
        }
        let number = i64::try_from(self.texts.len()).expect("a table in memory is small");
        self.texts.push(text.to_owned());
        self.text_numbers.insert(text.to_owned(), number);
        number
    }

    fn location(&mut self, address: u64) -> u64 {
        if let Some(id) = self.location_ids.get(&address) {
            return *id;
        }
        let (mapping_id, functions) = match self.names.at(address) {
            Some((file, functions)) => (file as u64 + 1, functions),
            None => (0, Vec::new()),
        };
        let line = functions.iter().map(|function| self.line(function)).collect();
        let id = self.locations.len() as u64 + 1;
        self.locations.push(Location { id, mapping_id, address, line });
        self.location_ids.insert(address, id);
        id
    }

    fn mapping(&mut self, file: &CodeFile, id: u64) -> Mapping {
        let has_names =
            self.locations.iter().any(|location| location.mapping_id == id && !location.line.is_empty());
        Mapping {
            id,
            memory_start: file.addresses.start,
            memory_limit: file.addresses.end,
            file_offset: file.offset,
            filename: self.text(&file.path),
            build_id: self.text(&file.build_id),
            has_functions: has_names,
            has_filenames: has_names,
            has_line_numbers: has_names,
            has_inline_frames: has_names,
        }
    }

    fn line(&mut self, function: &names::Function) -> Line {
        let name = self.text(&function.name);
        let system_name = self.text(&function.system_name);
        let filename = self.text(&function.file);
        let next = self.functions.len() as u64 + 1;
        let id = *self.function_ids.entry((name, filename)).or_insert(next);
        if id == next {
            self.functions.push(FunctionRecord { id, name, system_name, filename });
        }
        Line { function_id: id, line: function.line.into() }
    }
}

#[cfg(test)]
impl Profile {
    /// The names of the functions in each stack, and how often it was found.
    pub(crate) fn stacks(&self) -> Vec<(Vec<&str>, i64)> {
        let at = |id: u64| usize::try_from(id).unwrap() - 1;
        let name = |line: &Line| {
            let name = self.function[at(line.function_id)].name;
            &*self.string_table[usize::try_from(name).unwrap()]
        };
        let names = |id: &u64| self.location[at(*id)].line.iter().map(name);
        let stack = |sample: &Sample| (sample.location_id.iter().flat_map(names).collect(), sample.value[0]);
        self.sample.iter().map(stack).collect()
    }
}
