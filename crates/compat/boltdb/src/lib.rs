//! A reader and a streaming writer of [bbolt] files, the format of etcd's database and snapshots.
//!
//! A file is an array of pages. The first two are meta pages, which locate the root. The others are the
//! leaves and branches of B+trees: one for each bucket, and one for the list of buckets.
//!
//! - [`Reader`] reads pages on demand. For any bytes it returns either records or an [`Error`].
//!   [`Reader::check`] is bbolt's integrity check of a whole file.
//! - [`Writer`] writes a file from sorted records in one pass, even to a destination that cannot seek, such
//!   as a socket.
//!
//! Memory use is one page per level of a tree, and a leaf of 64 KiB plus the largest record, regardless of the file's size.
//!
//! ```
//! use etcd_rs_boltdb::{Reader, Writer};
//!
//! # fn main() -> etcd_rs_boltdb::Result<()> {
//! fn write<W: std::io::Write>(mut writer: Writer<W>) -> etcd_rs_boltdb::Result<(W, etcd_rs_boltdb::Shape)> {
//!     writer.bucket(b"fruit")?;
//!     writer.put(b"apple", b"red")?;
//!     writer.put(b"banana", b"yellow")?;
//!     writer.finish()
//! }
//!
//! let (_, shape) = write(Writer::measure())?;
//! let (file, _) = write(Writer::with_shape(Vec::new(), shape)?)?;
//!
//! let reader = Reader::new(file.as_slice())?;
//! assert!(reader.check()?.is_empty());
//! let fruit = reader.bucket(b"fruit")?.expect("the bucket was written");
//! assert_eq!(fruit.get(b"apple")?, Some(b"red".to_vec()));
//! # Ok(())
//! # }
//! ```
//!
//! # Limits
//!
//! The crate does not modify or lock files. To read the data of a running etcd, take a snapshot first.
//!
//! [bbolt]: https://github.com/etcd-io/bbolt

mod check;
mod cursor;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod meta;
mod packing;
mod page;
mod page_sieve;
mod reader;
mod source;
mod writer;

pub use cursor::{Cursor, Record};
pub use error::{Error, Result};
#[doc(hidden)]
pub use page_sieve::PageSieve;
pub use reader::{Bucket, Reader};
pub use source::Source;
pub use writer::{BucketSize, KEY_BYTES_MAX, PAGE_SIZE, Shape, VALUE_BYTES_MAX, Writer};
