//! What a listing of a store says about one object.

use std::fs::Metadata;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::os::unix::fs::MetadataExt as _;

use crate::name::{ChainId, Name, Object};

/// Changes when an object is written again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stamp(u64);

impl Stamp {
    fn of(value: impl Hash) -> Self {
        Self(BuildHasherDefault::<DefaultHasher>::new().hash_one(value))
    }

    pub(crate) fn of_tag(bytes: u64, tag: Option<&str>) -> Self {
        Self::of((bytes, tag.map(|tag| tag.trim_matches('"'))))
    }

    pub(crate) fn of_file(bytes: u64, metadata: &Metadata) -> Self {
        Self::of((bytes, metadata.ctime(), metadata.ctime_nsec()))
    }
}

/// An entry of a listing.
#[derive(Debug)]
pub(crate) enum Listed {
    /// `written` is a time of the store's clock.
    Object {
        object: Object,
        written: i64,
        stamp: Stamp,
    },
    Stray(String),
}

impl Listed {
    /// `None` for what consoles and file systems create by themselves.
    pub(crate) fn new(text: String, bytes: u64, written: i64, stamp: Stamp) -> Option<Self> {
        if let Some(name) = Name::parse(&text) {
            return Some(Self::Object { object: Object { name, bytes }, written, stamp });
        }
        let is_folder = text.is_empty() || ChainId::parse(text.trim_end_matches("_$folder$")).is_some();
        let is_unfinished = text.rsplit_once('#').is_some_and(|(_, number)| number.parse::<u64>().is_ok());
        (!is_folder && !is_unfinished && !text.split('/').any(is_hidden)).then_some(Self::Stray(text))
    }
}

pub(crate) fn is_hidden(name: &str) -> bool {
    name.starts_with('.') || name == "lost+found"
}
