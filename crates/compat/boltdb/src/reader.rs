//! Opens a file and its buckets.

use std::fs::File;
use std::path::Path;

use crate::cursor::Cursor;
use crate::meta::Meta;
use crate::page::{HEADER_BYTES, Header, Page, u64_at};
use crate::source::Source;
use crate::{Error, Result, VALUE_BYTES_MAX};

/// The maximum depth of a tree. Even with two children per page, a deeper tree would need more pages than a
/// file can have.
pub(crate) const DEPTH_MAX: usize = 64;
/// The length of the header of a bucket's value: the root's page id and a sequence number.
pub(crate) const BUCKET_BYTES: usize = 16;

/// Reads a database page by page, on demand.
///
/// Every page is checked before it is used, so a damaged file leads to an [`Error`]. The file must not be
/// modified while it is read.
#[derive(Debug)]
pub struct Reader<S> {
    source: S,
    meta: Meta,
}

impl Reader<File> {
    /// Opens a file.
    ///
    /// # Errors
    /// The file cannot be read, is not a database, or is truncated.
    pub fn open(path: impl AsRef<Path>) -> Result<Self> {
        Self::new(File::open(path)?)
    }
}

impl<S: Source> Reader<S> {
    /// Reads a database from any [`Source`].
    ///
    /// # Errors
    /// As [`open`](Reader::open).
    pub fn new(source: S) -> Result<Self> {
        let meta = Meta::find(&source)?;
        Ok(Self { source, meta })
    }

    /// The source of the pages.
    #[must_use]
    pub const fn source(&self) -> &S {
        &self.source
    }

    /// The length of the database in bytes; the file may have more data after it.
    #[must_use]
    pub fn len_bytes(&self) -> u64 {
        self.meta.high_water * u64::from(self.meta.page_size)
    }

    /// The size of a page in bytes.
    #[must_use]
    pub fn page_size(&self) -> u32 {
        self.meta.page_size
    }

    /// Returns the root bucket, which contains all others.
    ///
    /// # Errors
    /// Its first page cannot be read or is corrupt.
    pub fn root(&self) -> Result<Bucket<'_, S>> {
        Ok(Bucket { reader: self, root: Root::Page(self.meta.root), depth: 0 })
    }

    /// Returns a top-level bucket.
    ///
    /// # Errors
    /// A page on the path to it cannot be read or is corrupt.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket<'_, S>>> {
        self.root()?.bucket(name)
    }

    pub(crate) fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Reads a page with its overflow pages, and its header.
    pub(crate) fn run(&self, id: u64) -> Result<(Header, Vec<u8>)> {
        if !(2..self.meta.high_water).contains(&id) {
            return Err(Error::corrupt(id, format!("out of bounds: {}", self.meta.high_water)));
        }
        let page_size = self.meta.page_size as usize;
        let offset = id * u64::from(self.meta.page_size);
        let mut bytes = vec![0; page_size];
        self.source.read_exact_at(&mut bytes, offset)?;
        let header = Header::decode(&bytes[..HEADER_BYTES]);
        if header.id != id {
            return Err(Error::corrupt(id, format!("its header has page id {}", header.id)));
        }
        let pages = u64::from(header.overflow) + 1;
        let len = pages * u64::from(self.meta.page_size);
        if pages > self.meta.high_water - id || len > VALUE_BYTES_MAX as u64 * 2 {
            return Err(Error::corrupt(id, format!("{} overflow pages are too many", header.overflow)));
        }
        if header.overflow > 0 {
            let len = usize::try_from(len).map_err(|_| Error::corrupt(id, "too long for this machine"))?;
            bytes.resize(len, 0);
            self.source.read_exact_at(&mut bytes[page_size..], offset + page_size as u64)?;
        }
        Ok((header, bytes))
    }

    /// Reads and parses a page of a tree.
    pub(crate) fn page(&self, id: u64) -> Result<Page> {
        Page::parse(self.run(id)?.1).map_err(|detail| Error::corrupt(id, detail))
    }
}

/// The root of a bucket's tree.
#[derive(Clone, Debug)]
pub(crate) enum Root {
    /// The id of the root page.
    Page(u64),
    /// A page stored in the bucket's own value, because the bucket is small.
    Inline(Vec<u8>),
}

impl Root {
    /// Decodes the value of a bucket.
    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let (header, page) = value.split_at_checked(BUCKET_BYTES)?;
        match u64_at(header, 0) {
            0 => Some(Self::Inline(page.to_vec())),
            id => Some(Self::Page(id)),
        }
    }
}

/// A bucket: records sorted by key, and nested buckets.
#[derive(Debug)]
pub struct Bucket<'r, S> {
    reader: &'r Reader<S>,
    root: Root,
    depth: usize,
}

impl<'r, S: Source> Bucket<'r, S> {
    /// Iterates over the bucket's records and nested buckets in key order.
    #[must_use]
    pub fn cursor(&self) -> Cursor<'r, S> {
        Cursor::new(self.reader, self.root.clone())
    }

    /// Returns the value of a record.
    ///
    /// # Errors
    /// A page on the path to it cannot be read or is corrupt.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let found = self.find(key)?;
        Ok(found.and_then(|(page, at)| (!page.is_bucket(at)).then(|| page.value(at).to_vec())))
    }

    /// Returns a nested bucket.
    ///
    /// # Errors
    /// A page on the path to it cannot be read or is corrupt, or buckets are nested too deeply.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Self>> {
        let Some((page, at)) = self.find(name)? else { return Ok(None) };
        if !page.is_bucket(at) {
            return Ok(None);
        }
        let corrupt = |what: &str| Error::corrupt(self.id(), format!("{what} in its parent bucket"));
        let root = Root::decode(page.value(at)).ok_or_else(|| corrupt("a bucket without a root"))?;
        if self.depth >= DEPTH_MAX {
            return Err(corrupt("too many nested buckets"));
        }
        Ok(Some(Bucket { reader: self.reader, root, depth: self.depth + 1 }))
    }

    /// Returns key and value of the last record or nested bucket.
    ///
    /// # Errors
    /// A page on the path to it cannot be read or is corrupt.
    pub fn last(&self) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        let page = self.descend(|page| page.count() - 1)?;
        Ok(page.count().checked_sub(1).map(|at| (page.key(at).to_vec(), page.value(at).to_vec())))
    }

    fn find(&self, key: &[u8]) -> Result<Option<(Page, usize)>> {
        let page = self.descend(|page| page.child_for(key))?;
        let at = page.lower_bound(key);
        let found = at < page.count() && page.key(at) == key;
        Ok(found.then_some((page, at)))
    }

    /// Descends to a leaf; `child` chooses the element of each branch.
    fn descend(&self, child: impl Fn(&Page) -> usize) -> Result<Page> {
        let mut page = match &self.root {
            Root::Page(id) => self.reader.page(*id)?,
            Root::Inline(bytes) => inline(bytes.clone()).map_err(|detail| Error::corrupt(0, detail))?,
        };
        let mut depth = 0;
        while !page.is_leaf() {
            let id = page.child(child(&page));
            depth += 1;
            if depth > DEPTH_MAX {
                return Err(Error::corrupt(id, "the tree is too deep, its pages may form a cycle"));
            }
            page = self.reader.page(id)?;
            if page.count() == 0 {
                return Err(Error::corrupt(id, "an empty page below the root"));
            }
        }
        Ok(page)
    }

    /// The page id for error messages; 0 if the bucket is stored inline.
    fn id(&self) -> u64 {
        match self.root {
            Root::Page(id) => id,
            Root::Inline(_) => 0,
        }
    }
}

/// Parses a page stored in its bucket's value, which must be a leaf.
pub(crate) fn inline(bytes: Vec<u8>) -> Result<Page, String> {
    let page = Page::parse(bytes)?;
    if page.is_leaf() { Ok(page) } else { Err("an inline bucket with a branch page".to_owned()) }
}
