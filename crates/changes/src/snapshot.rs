//! Snapshots: how they are received, and what they say about their place in the stream.

use std::fs::File;
use std::io::{self, Write as _};
use std::time::Duration;

use api::etcdserverpb::SnapshotResponse;
use api::mvccpb::KeyValue;
use api::mvccpb::event::EventType;
use aws_lc_rs::digest::{Context, SHA256};
use boltdb::{Bucket, Reader, Source};
use client::Client;
use prost::Message as _;

use crate::follower::{Clock, within};
use crate::position::add_to_digest;
use crate::scan::within_scan;
use crate::{Error, Position, Result, UsersVersion};

/// The longest wait for a piece after the first one.
const PIECE_TIMEOUT: Duration = Duration::from_secs(600);
/// The length of the SHA-256 hash at the end of a snapshot.
const HASH_BYTES: usize = 32;

/// A complete snapshot in etcd's format, whose hash is correct.
#[derive(Debug)]
#[non_exhaustive]
pub struct Snapshot {
    /// The file, with the hash at its end.
    pub file: File,
    /// The revision in the file.
    pub revision: i64,
    /// The users and roles in the file.
    pub users: UsersVersion,
    /// The state is no older than this time, in milliseconds since 1970.
    pub since: i64,
    /// The state is no newer than this time.
    pub until: i64,
}

impl Snapshot {
    /// Receives a snapshot into an empty file.
    pub(crate) async fn receive(client: &Client, clock: &Clock, mut file: File) -> Result<Self> {
        let since = clock.stamp();
        let until = receive_pieces(client, clock, |piece| file.write_all(&piece.blob)).await?;
        let copy = file.try_clone().map_err(boltdb::Error::from)?;
        let reader = Reader::new(copy)?;
        Ok(Self { file, revision: revision(&reader)?, users: users(&reader)?, since, until })
    }
}

/// Passes each piece of a snapshot to `write`, and checks the hash. Returns the time of the first piece.
pub(crate) async fn receive_pieces(
    client: &Client,
    clock: &Clock,
    mut write: impl FnMut(&SnapshotResponse) -> io::Result<()>,
) -> Result<i64> {
    // A member measures its whole state before it sends the first piece.
    let mut pieces = within_scan(client, client.snapshot()).await?;
    let mut next = within_scan(client, pieces.next()).await?;
    let mut hash = Context::new(&SHA256);
    let mut tail = Vec::new();
    let mut first = None;
    while let Some(piece) = next {
        first.get_or_insert_with(|| clock.stamp());
        write(&piece)
            .map_err(|error| Error::Snapshot(format!("cannot write the temporary file: {error}")))?;
        tail.extend_from_slice(&piece.blob);
        hash.update(tail.drain(..tail.len().saturating_sub(HASH_BYTES)).as_slice());
        next = within(PIECE_TIMEOUT, pieces.next()).await?;
    }
    first
        .filter(|_| hash.finish().as_ref() == tail)
        .ok_or_else(|| Error::Snapshot("the snapshot does not match its hash".to_owned()))
}

/// What a snapshot file says about its place in the stream.
#[derive(Debug)]
#[non_exhaustive]
pub struct Contents {
    /// The revision, with the digests of the history that is not compacted. Cluster and time are 0.
    pub position: Position,
    /// The state of users and roles.
    pub users: UsersVersion,
    /// Whether the file has a record of `--bump-revision`. etcd hashes that record and a copy does not, so their
    /// `HashKV` differ.
    pub is_bumped: bool,
}

impl Contents {
    /// Reads all changes of a snapshot.
    ///
    /// # Errors
    /// The file is damaged, or is no snapshot.
    pub fn read<S: Source>(reader: &Reader<S>) -> Result<Self> {
        let compacted = compacted(reader)?;
        let mut position = Position::default();
        let mut is_bumped = false;
        let mut records = keys(reader)?.cursor();
        while let Some(record) = records.next_record()? {
            let revision = main_revision(record.key)?;
            is_bumped |= record.value.is_empty();
            if revision <= compacted || record.value.is_empty() {
                continue;
            }
            if revision != position.revision {
                if revision - 1 != position.revision {
                    position.digests.clear();
                }
                position.revision = revision;
                position.digests.push(0);
            }
            let kind = if record.key.get(17) == Some(&b't') { EventType::Delete } else { EventType::Put };
            let kv = KeyValue::decode(record.value).map_err(|_| boltdb::Error::Invalid)?;
            if let Some(digest) = position.digests.last_mut() {
                *digest = add_to_digest(*digest, kind, &kv);
            }
        }
        let revision = revision(reader)?;
        if position.revision != revision {
            position = Position::new(0, revision, 0);
        }
        Ok(Self { position, users: users(reader)?, is_bumped })
    }
}

fn keys<S: Source>(reader: &Reader<S>) -> Result<Bucket<'_, S>> {
    Ok(reader.bucket(b"key")?.ok_or(boltdb::Error::Invalid)?)
}

fn get<S: Source>(reader: &Reader<S>, bucket: &[u8], key: &[u8]) -> Result<Option<Vec<u8>>> {
    Ok(reader.bucket(bucket)?.map(|bucket| bucket.get(key)).transpose()?.flatten())
}

fn main_revision(key: &[u8]) -> Result<i64> {
    let main = key.first_chunk().map(|main| i64::from_be_bytes(*main));
    Ok(main.filter(|main| *main >= 0).ok_or(boltdb::Error::Invalid)?)
}

fn compacted<S: Source>(reader: &Reader<S>) -> Result<i64> {
    get(reader, b"meta", b"scheduledCompactRev")?.map_or(Ok(0), |value| main_revision(&value))
}

/// The revision of the file. The header of the response is not reliable for that.
fn revision<S: Source>(reader: &Reader<S>) -> Result<i64> {
    let last = keys(reader)?.last()?.map_or(Ok(1), |(key, _)| main_revision(&key))?;
    Ok(last.max(compacted(reader)?))
}

fn users<S: Source>(reader: &Reader<S>) -> Result<UsersVersion> {
    let revision = get(reader, b"auth", b"authRevision")?;
    let revision = revision.and_then(|bytes| bytes.try_into().ok()).map_or(1, u64::from_be_bytes);
    Ok(UsersVersion {
        revision,
        enabled: get(reader, b"auth", b"authEnabled")?.is_some_and(|value| value == [1]),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_revisions_above_the_compacted_one_have_digests() {
        let file = include_bytes!("../../../fuzz/corpus/changes_snapshot/history");
        let contents = Contents::read(&Reader::new(file.as_slice()).unwrap()).unwrap();
        assert_eq!((contents.position.first_known(), contents.position.revision), (3, 4));
        assert_eq!(
            (contents.users, contents.is_bumped),
            (UsersVersion { revision: 3, enabled: true }, false)
        );
    }
}
