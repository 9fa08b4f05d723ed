//! What a cluster remembers about its source, besides the record of its role.
//!
//! Notes travel in an observation that has no other field. No hash covers the notes, and no entry depends on them, so
//! members need not agree on them.

use api::internal::standby_command::Step;
use api::mvccpb::KeyValue;
use bytes::Bytes;
use prost::Message;

/// The notes of one generation of the record. A step replaces only the fields that it has.
#[derive(Clone, PartialEq, Message)]
pub struct SourceNotes {
    /// The generation, which the state machine sets.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// The life of the source, from the last time that a follower found the same history there.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub life: Option<Bytes>,
    /// Tells the operator where the last copy from before a gap is.
    #[prost(string, optional, tag = "3")]
    pub kept: Option<String>,
    /// The data shortly before the last attempt to promote.
    #[prost(message, optional, tag = "4")]
    pub sample: Option<KeySample>,
    /// Whether the primary of this generation leaves its old source alone.
    #[prost(bool, tag = "5")]
    pub is_forgotten: bool,
}

/// Some keys of one revision, by which a cluster with that data is recognized.
#[derive(Clone, PartialEq, Message)]
pub struct KeySample {
    /// The revision.
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// The number of all keys.
    #[prost(int64, tag = "2")]
    pub count: i64,
    /// The keys, each with the SHA-256 hash of its value instead of the value.
    #[prost(message, repeated, tag = "3")]
    pub kvs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct NotesObservation {
    #[prost(message, optional, tag = "101")]
    notes: Option<SourceNotes>,
}

impl SourceNotes {
    /// The step that stores these notes.
    #[must_use]
    pub fn into_step(self) -> Step {
        Step::Observation(NotesObservation { notes: Some(self) }.encode_to_vec().into())
    }

    pub(crate) fn of_observation(bytes: Bytes) -> Option<Self> {
        NotesObservation::decode(bytes).ok()?.notes
    }

    /// Takes the missing fields from earlier notes.
    pub(super) fn or(self, earlier: Self) -> Self {
        Self {
            generation: self.generation,
            life: self.life.or(earlier.life),
            kept: self.kept.or(earlier.kept),
            sample: self.sample.or(earlier.sample),
            is_forgotten: self.is_forgotten || earlier.is_forgotten,
        }
    }
}
