//! Writes a file in one pass.
//!
//! Records arrive in order, so each page gets the next number when it is full: leaves, and now and then the
//! branch above the preceding leaves. Written pages are never changed, and only one node per level is in
//! memory. A leaf has overflow pages up to about 64 KiB, which the picture omits.
//!
//! ```text
//! page  0     1     2     3     4       5     6     7       8         9
//!       meta  meta  leaf  leaf  branch  leaf  leaf  branch  branch    leaf
//!                   └─────┴──── of 2 3  └─────┴──── of 5 6  of 4 7    buckets
//! ```
//!
//! Only the two meta pages at the start depend on the pages after them. A writer to a file seeks back and
//! writes them last ([`Shape::write_front`]). A writer to a stream cannot seek, so it first
//! [measures](Writer::measure) the file, and then writes it with the known [shape](Writer::with_shape). That needs no second
//! copy on a disk that may be nearly full, and it tells the receiver the total size before the first byte.
//!
//! The measurement needs only the sizes of a large bucket's records, from which it [reserves](Writer::reserve) enough pages
//! for any order. The pages that remain are empty, and precede the list of buckets.
//!
//! The file stores no freelist, as etcd's own files do not. bbolt then takes each page that no tree has as free.

mod bucket_size;
mod tree;

use std::io::{self, Write};

use crate::meta::{Meta, NO_FREELIST, PAGE_BYTES};
use crate::page::{BUCKET, LEAF, header};
use crate::reader::BUCKET_BYTES;
use crate::{Error, Result};

pub use bucket_size::BucketSize;
use tree::{Pages, Tree};

/// The default page size in bytes.
pub const PAGE_SIZE: u32 = 4096;
/// The maximum length of a key.
pub const KEY_BYTES_MAX: usize = 32_768;
/// The maximum length of a value.
pub const VALUE_BYTES_MAX: usize = (1 << 31) - 2;

/// The layout of a file, which the meta pages store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    page_size: u32,
    root: u64,
    high_water: u64,
}

impl Shape {
    /// The total length of the file in bytes.
    #[must_use]
    pub fn len_bytes(&self) -> u64 {
        self.high_water * u64::from(self.page_size)
    }

    /// Writes the two meta pages.
    ///
    /// # Errors
    /// Writing failed.
    pub fn write_front(&self, sink: &mut impl Write) -> io::Result<()> {
        let Self { page_size, root, high_water } = *self;
        for (id, txid) in [(0, 2), (1, 1)] {
            let meta = Meta { page_size, root, freelist: NO_FREELIST, high_water, txid };
            sink.write_all(&meta.encode(id))?;
        }
        Ok(())
    }
}

/// Writes a database. Add [buckets](Self::bucket) in the order of their names, and the [records](Self::put)
/// of each bucket in the order of their keys.
#[derive(Debug)]
pub struct Writer<W> {
    pages: Pages<W>,
    /// The tree that lists the buckets.
    root: Tree,
    /// The current bucket and its name.
    open: Option<(Vec<u8>, Tree)>,
    expected: Option<Shape>,
}

impl Writer<io::Sink> {
    /// Writes nothing, only measures the [`Shape`].
    #[must_use]
    pub fn measure() -> Self {
        Self::begin(io::sink(), PAGE_SIZE, None)
    }

    /// Measures a whole bucket by the sizes of its records. The shape then has room for these records or a part of them,
    /// provided that the list of buckets fits into one leaf. It reserves up to 6.4 % more than the records need.
    ///
    /// # Errors
    /// As [`bucket`](Self::bucket).
    pub fn reserve(&mut self, name: &[u8], size: &BucketSize) -> Result<()> {
        self.close()?;
        self.root.expect(name, 0)?;
        let inline_max = self.inline_bytes_max();
        let leaf_bytes = usize::try_from(size.single_leaf_bytes()).unwrap_or(usize::MAX);
        if leaf_bytes > inline_max {
            self.pages.skip(size.pages_max(self.pages.page_size()));
        }
        // A part of the records may be stored inline even if all of them are not.
        let value = vec![0; BUCKET_BYTES + leaf_bytes.min(inline_max)];
        self.root.put(BUCKET, name, &value, &mut self.pages)
    }
}

impl<W: Write> Writer<W> {
    /// Writes to a file and leaves room for the meta pages. Write them with [`Shape::write_front`] at the
    /// end.
    ///
    /// # Errors
    /// Writing failed.
    pub fn new(sink: W) -> Result<Self> {
        Self::with_page_size(sink, PAGE_SIZE)
    }

    /// Like [`new`](Writer::new), with another page size: a power of two from 1 KiB to 64 KiB.
    ///
    /// # Errors
    /// Writing failed.
    ///
    /// # Panics
    /// The page size is invalid.
    pub fn with_page_size(mut sink: W, page_size: u32) -> Result<Self> {
        assert!(
            PAGE_BYTES.contains(&page_size) && page_size.is_power_of_two(),
            "{page_size} is not a valid page size"
        );
        for _ in 0..2 {
            sink.write_all(&vec![0; page_size as usize])?;
        }
        Ok(Self::begin(sink, page_size, None))
    }

    /// Writes a file from its first to its last byte. The records must fit into `shape`, and empty pages fill
    /// the rest.
    ///
    /// # Errors
    /// Writing failed.
    pub fn with_shape(mut sink: W, shape: Shape) -> Result<Self> {
        shape.write_front(&mut sink)?;
        Ok(Self::begin(sink, shape.page_size, Some(shape)))
    }

    /// Ends each leaf with its page. The file is larger, but bbolt does not split these leaves when it deletes from them.
    /// [`reserve`](Writer::reserve) has no room for them.
    #[must_use]
    pub fn small_leaves(mut self) -> Self {
        self.pages.has_small_leaves = true;
        self
    }

    fn begin(sink: W, page_size: u32, expected: Option<Shape>) -> Self {
        let mut pages = Pages::new(sink, page_size);
        if let Some(shape) = expected {
            pages.set_limit(shape.root);
        }
        Self { pages, root: Tree::default(), open: None, expected }
    }

    /// The largest leaf that is stored in its bucket's value.
    fn inline_bytes_max(&self) -> usize {
        self.pages.page_size() / 4
    }

    /// Starts a bucket.
    ///
    /// # Errors
    /// Writing failed, the name is not greater than the previous bucket's name, or the name is empty or too
    /// long.
    pub fn bucket(&mut self, name: &[u8]) -> Result<()> {
        self.close()?;
        self.root.expect(name, 0)?;
        self.open = Some((name.to_vec(), Tree::default()));
        Ok(())
    }

    /// Adds a record to the current bucket.
    ///
    /// # Errors
    /// Writing failed, the key is not greater than the previous one, a size limit is exceeded, or the
    /// shape has no room.
    ///
    /// # Panics
    /// No bucket was started.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let (_, tree) = self.open.as_mut().expect("`bucket` has been called");
        tree.expect(key, value.len())?;
        tree.put(0, key, value, &mut self.pages)
    }

    fn close(&mut self) -> Result<()> {
        let Some((name, tree)) = self.open.take() else { return Ok(()) };
        let value = match tree.inline(self.inline_bytes_max()) {
            Some(page) => {
                let mut value = vec![0; BUCKET_BYTES];
                value.extend_from_slice(&page);
                value
            }
            None => {
                let root = tree.finish(&mut self.pages)?;
                let mut value = self.pages.write_root(&root)?.to_le_bytes().to_vec();
                value.resize(BUCKET_BYTES, 0);
                value
            }
        };
        self.root.put(BUCKET, &name, &value, &mut self.pages)
    }

    /// Writes the remaining pages and returns the sink and the shape.
    ///
    /// # Errors
    /// Writing failed, or the records do not fit into the shape given to [`with_shape`](Writer::with_shape). The file
    /// is then shorter than its meta pages require.
    pub fn finish(mut self) -> Result<(W, Shape)> {
        self.close()?;
        let root = self.root.finish(&mut self.pages)?;
        let root = match self.expected {
            None => self.pages.write_root(&root)?,
            Some(shape) => {
                self.pages.pad()?;
                self.pages.set_limit(shape.high_water);
                let id = self.pages.write_root(&root)?;
                self.pages.pad()?;
                id
            }
        };
        let page_size = u32::try_from(self.pages.page_size()).map_err(|_| Error::Shape)?;
        let (mut sink, high_water) = self.pages.finish();
        sink.flush()?;
        Ok((sink, Shape { page_size, root, high_water }))
    }
}

/// An empty leaf, for the value of an empty bucket.
fn empty_leaf() -> Vec<u8> {
    header(0, LEAF, 0, 0).to_vec()
}
