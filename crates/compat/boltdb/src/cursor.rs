//! Iterates over a bucket in order.
//!
//! It keeps one page in memory per level of the tree. Keys must ascend over the whole iteration, and every
//! page below the root must have a key. So a cycle of pages ends in an error, and no damaged file makes the
//! iteration endless.

use crate::page::Page;
use crate::reader::{DEPTH_MAX, Reader, Root, inline};
use crate::source::Source;
use crate::{Error, Result};

/// A record or a nested bucket. It is valid until the cursor advances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The key, or the bucket's name.
    pub key: &'a [u8],
    /// The value. For a bucket it is internal data of this crate.
    pub value: &'a [u8],
    /// Whether this is a nested bucket.
    pub is_bucket: bool,
}

/// Iterates over a bucket; see [`Bucket::cursor`](crate::Bucket::cursor).
#[derive(Debug)]
pub struct Cursor<'r, S> {
    reader: &'r Reader<S>,
    /// The root to start from; `None` after the first call.
    root: Option<Root>,
    levels: Vec<Level>,
    previous: Vec<u8>,
}

/// A page on the path from the root to the cursor's position.
#[derive(Debug)]
struct Level {
    page: Page,
    id: u64,
    /// The index of the next element.
    at: usize,
    /// The exclusive upper bound of the page's keys, if there is one.
    end: Option<Vec<u8>>,
}

impl<'r, S: Source> Cursor<'r, S> {
    pub(crate) fn new(reader: &'r Reader<S>, root: Root) -> Self {
        Self { reader, root: Some(root), levels: Vec::new(), previous: Vec::new() }
    }

    /// Returns the next record or bucket. After an error it returns `None`.
    ///
    /// # Errors
    /// A page cannot be read or is corrupt.
    pub fn next_record(&mut self) -> Result<Option<Record<'_>>> {
        match self.advance() {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(error) => {
                self.levels.clear();
                return Err(error);
            }
        }
        Ok(self.levels.last().map(|level| {
            let at = level.at - 1;
            Record {
                key: level.page.key(at),
                value: level.page.value(at),
                is_bucket: level.page.is_bucket(at),
            }
        }))
    }

    /// Advances to the next element of a leaf; returns whether there is one.
    fn advance(&mut self) -> Result<bool> {
        if let Some(root) = self.root.take() {
            let (page, id) = match root {
                Root::Page(id) => (self.reader.page(id)?, id),
                Root::Inline(bytes) => (inline(bytes).map_err(|detail| Error::corrupt(0, detail))?, 0),
            };
            self.levels.push(Level { page, id, at: 0, end: None });
        }
        while let Some(level) = self.levels.last_mut() {
            if level.at == level.page.count() {
                self.levels.pop();
                continue;
            }
            let at = level.at;
            level.at += 1;
            if level.page.is_leaf() {
                let key = level.page.key(at);
                if key <= self.previous.as_slice() {
                    return Err(Error::corrupt(
                        level.id,
                        format!("key[{at}] needs to be > than previous element"),
                    ));
                }
                self.previous.clear();
                self.previous.extend_from_slice(key);
                return Ok(true);
            }
            self.descend(at)?;
        }
        Ok(false)
    }

    /// Descends to a child of the last page on the path.
    fn descend(&mut self, at: usize) -> Result<()> {
        let parent = self.levels.last().expect("the path ends in a branch");
        let id = parent.page.child(at);
        if self.levels.len() > DEPTH_MAX {
            return Err(Error::corrupt(id, "the tree is too deep, its pages may form a cycle"));
        }
        let end = match at + 1 {
            next if next < parent.page.count() => Some(parent.page.key(next).to_vec()),
            _ => parent.end.clone(),
        };
        let page = self.reader.page(id)?;
        let Some(last) = page.count().checked_sub(1) else {
            return Err(Error::corrupt(id, "an empty page below the root"));
        };
        if page.key(0) < parent.page.key(at) {
            return Err(Error::corrupt(id, "the first key needs to be >= the key in the ancestor"));
        }
        if end.as_deref().is_some_and(|end| page.key(last) >= end) {
            return Err(Error::corrupt(
                id,
                "the last key needs to be < than key of the next element in ancestor",
            ));
        }
        self.levels.push(Level { page, id, at: 0, end });
        Ok(())
    }
}
