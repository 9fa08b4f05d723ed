//! bbolt's integrity check: it visits every page and reports all errors.
//!
//! Every page must be either reachable from the root exactly once, or free. If the file stores no freelist,
//! all unreachable pages are free, so only reachable pages are checked.

use crate::meta::NO_FREELIST;
use crate::page::{FREELIST, HEADER_BYTES, Page, u64_at};
use crate::reader::{DEPTH_MAX, Reader, Root, inline};
use crate::source::Source;
use crate::{Error, Result};

/// The maximum number of reported errors.
const ERRORS_MAX: usize = 1000;

impl<S: Source> Reader<S> {
    /// Checks every page and returns the errors it finds, in bbolt's wording where bbolt has the same check.
    /// It stops after 1000 errors. It needs two bits of memory per page.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn check(&self) -> Result<Vec<String>> {
        let pages = usize::try_from(self.meta().high_water).map_err(|_| Error::Invalid)?;
        let mut check =
            Check { reader: self, reached: Bits::new(pages), free: Bits::new(pages), errors: Vec::new() };
        check.reached.set(0);
        check.reached.set(1);
        let stored = self.meta().freelist != NO_FREELIST;
        if stored {
            check.freelist(self.meta().freelist)?;
        }
        check.tree(self.meta().root, &Bounds::default(), 0, 0)?;
        for id in (0..self.meta().high_water).filter(|_| stored) {
            if !check.reached.has(id) && !check.free.has(id) {
                check.report(format!("page {id}: unreachable unfreed"));
            }
        }
        Ok(check.errors)
    }
}

/// A bit set with one bit per page.
struct Bits(Vec<u64>);

impl Bits {
    fn new(count: usize) -> Self {
        Self(vec![0; count.div_ceil(64)])
    }

    fn place(id: u64) -> (usize, u64) {
        (usize::try_from(id / 64).unwrap_or(usize::MAX), 1 << (id % 64))
    }

    fn has(&self, id: u64) -> bool {
        let (word, bit) = Self::place(id);
        self.0.get(word).is_some_and(|word| word & bit != 0)
    }

    /// Sets a bit and returns whether it was unset.
    fn set(&mut self, id: u64) -> bool {
        let (word, bit) = Self::place(id);
        let Some(word) = self.0.get_mut(word) else { return false };
        let fresh = *word & bit == 0;
        *word |= bit;
        fresh
    }
}

/// The bounds of the keys in a page.
#[derive(Clone, Default)]
struct Bounds {
    from: Vec<u8>,
    to: Option<Vec<u8>>,
}

struct Check<'r, S> {
    reader: &'r Reader<S>,
    reached: Bits,
    free: Bits,
    errors: Vec<String>,
}

impl<S: Source> Check<'_, S> {
    fn report(&mut self, error: String) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(error);
        }
    }

    /// Separates corruption, which is reported, from I/O errors, which end the check.
    fn report_corruption<T>(&mut self, outcome: Result<T>) -> Result<Option<T>> {
        match outcome {
            Ok(found) => Ok(Some(found)),
            Err(Error::Io(error)) => Err(error.into()),
            Err(error) => {
                self.report(error.to_string());
                Ok(None)
            }
        }
    }

    fn freelist(&mut self, id: u64) -> Result<()> {
        let outcome = self.reader.run(id);
        let Some((header, bytes)) = self.report_corruption(outcome)? else { return Ok(()) };
        if header.flags != FREELIST {
            self.report(format!("page {id}: invalid freelist page, page type is {:#x}", header.flags));
            return Ok(());
        }
        self.reach(id, header.overflow);
        let ids = bytes[HEADER_BYTES..].chunks_exact(8).map(|id| u64_at(id, 0));
        let many = header.count == u16::MAX;
        let count = if many { u64_at(&bytes, HEADER_BYTES) } else { header.count.into() };
        let ids = ids.skip(usize::from(many));
        if usize::try_from(count).map_or(true, |count| count > ids.len()) {
            self.report(format!("page {id}: {count} free pages do not fit"));
            return Ok(());
        }
        for (_, free) in (0..count).zip(ids) {
            if free >= self.reader.meta().high_water {
                self.report(format!("page {free}: out of bounds: {}", self.reader.meta().high_water));
            } else if !self.free.set(free) {
                self.report(format!("page {free}: already freed"));
            }
        }
        Ok(())
    }

    /// Marks a page and its overflow pages as reachable. Returns whether all of them were unmarked.
    fn reach(&mut self, id: u64, overflow: u32) -> bool {
        let mut fresh = true;
        for id in id..=id + u64::from(overflow) {
            if !self.reached.set(id) {
                self.report(format!("page {id}: multiple references"));
                fresh = false;
            }
            if self.free.has(id) {
                self.report(format!("page {id}: reachable freed"));
            }
        }
        fresh
    }

    fn tree(&mut self, id: u64, bounds: &Bounds, depth: usize, buckets: usize) -> Result<()> {
        if self.errors.len() == ERRORS_MAX {
            return Ok(());
        }
        if depth > DEPTH_MAX {
            self.report(format!("page {id}: the tree is too deep, its pages may form a cycle"));
            return Ok(());
        }
        let outcome = self.reader.run(id);
        let Some((header, bytes)) = self.report_corruption(outcome)? else { return Ok(()) };
        // Visit each page only once, so that a cycle ends here.
        if !self.reach(id, header.overflow) {
            return Ok(());
        }
        let outcome = Page::parse(bytes).map_err(|detail| Error::corrupt(id, detail));
        let Some(page) = self.report_corruption(outcome)? else { return Ok(()) };
        if depth > 0 {
            self.order(id, &page, bounds);
        }
        if page.is_leaf() {
            return self.buckets(id, &page, buckets);
        }
        for at in 0..page.count() {
            let next = (at + 1 < page.count()).then(|| page.key(at + 1).to_vec());
            let to = next.or_else(|| bounds.to.clone());
            let bounds = Bounds { from: page.key(at).to_vec(), to };
            self.tree(page.child(at), &bounds, depth + 1, buckets)?;
        }
        Ok(())
    }

    /// Checks the page's keys against its bounds; their order within the page is already checked.
    fn order(&mut self, id: u64, page: &Page, bounds: &Bounds) {
        let Some(last) = page.count().checked_sub(1) else {
            self.report(format!("page {id}: an empty page below the root"));
            return;
        };
        if page.key(0) < bounds.from.as_slice() {
            self.report(format!(
                "the first key[0]=(hex){} on page({id}) needs to be >= the key in the ancestor ({})",
                hex(page.key(0)),
                hex(&bounds.from)
            ));
        }
        if let Some(to) = bounds.to.as_deref().filter(|to| page.key(last) >= *to) {
            self.report(format!(
                "key[{last}]=(hex){} on page({id}) needs to be < than key of the next element in ancestor (hex){}",
                hex(page.key(last)),
                hex(to)
            ));
        }
    }

    fn buckets(&mut self, id: u64, page: &Page, depth: usize) -> Result<()> {
        for at in (0..page.count()).filter(|at| page.is_bucket(*at)) {
            let name = hex(page.key(at));
            if depth > DEPTH_MAX {
                self.report(format!("page {id}: too many nested buckets"));
                return Ok(());
            }
            match Root::decode(page.value(at)) {
                None => self.report(format!("page {id}: bucket (hex){name} has no root")),
                Some(Root::Page(root)) => self.tree(root, &Bounds::default(), 0, depth + 1)?,
                Some(Root::Inline(bytes)) => match inline(bytes) {
                    Ok(page) => self.buckets(id, &page, depth + 1)?,
                    Err(detail) => self.report(format!("page {id}: bucket (hex){name}: {detail}")),
                },
            }
        }
        Ok(())
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
