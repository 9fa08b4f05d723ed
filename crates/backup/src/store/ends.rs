//! Finds where chains end, with few requests. A complete listing of a week takes longer than a health check may.

use std::{fs, io};

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::ObjectStore as _;

use super::Store;
use super::listing::PAGE_BYTES;
use crate::name::{ChainId, Name};
use crate::{Point, Result, blocking};

/// A cloud returns this many names in one response.
const PROBE_NAMES: usize = 1000;

impl Store {
    /// The end of each chain of a cluster, by the names alone. The search is fast for ends up to `revision`.
    ///
    /// # Errors
    /// The store cannot be listed.
    pub async fn ends(&self, cluster: u64, revision: i64) -> Result<Vec<Point>> {
        let chains = self.chains().await?.into_iter().filter(|chain| chain.cluster == cluster);
        Ok(try_join_all(chains.map(|chain| self.end(chain, revision))).await?.into_iter().flatten().collect())
    }

    async fn end(&self, chain: ChainId, revision: i64) -> Result<Option<Point>> {
        let Some(folder) = self.directory.as_ref().map(|root| root.join(chain.directory())) else {
            return Ok(self.last_names(chain, revision).await?.iter().map(Name::end).reduce(Point::max));
        };
        let read = blocking(move || {
            fs::read_dir(folder)?.try_fold(None, |end: Option<Point>, entry| {
                let name = Name::parse(&format!("{}/{}", chain.directory(), entry?.file_name().display()));
                io::Result::Ok(end.into_iter().chain(name.map(|name| name.end())).reduce(Point::max))
            })
        });
        match read.await {
            // The retention has deleted the chain.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map_err(|error| self.failed("list", &error)),
        }
    }

    /// A cloud lists names in the order of their first revisions, so a bisection finds the last ones.
    async fn last_names(&self, chain: ChainId, revision: i64) -> Result<Vec<Name>> {
        let mut low = 0;
        let mut high = revision;
        while high - low > 1 {
            let middle = i64::midpoint(low, high);
            let names = self.names_from(chain, middle, PROBE_NAMES).await?;
            match names.last() {
                None => high = middle,
                Some(last) if names.len() == PROBE_NAMES => low = last.start.max(middle),
                Some(_) => return Ok(names),
            }
        }
        self.names_from(chain, low, usize::MAX).await
    }

    async fn names_from(&self, chain: ChainId, start: i64, count: usize) -> Result<Vec<Name>> {
        let folder = chain.directory();
        let listing = self
            .objects
            .list_with_offset(Some(&folder.as_str().into()), &format!("{folder}/{start:012}").into());
        let names =
            listing.try_filter_map(|meta| std::future::ready(Ok(Name::parse(meta.location.as_ref()))));
        self.within(PAGE_BYTES, names.take(count).try_collect())
            .await?
            .map_err(|error| self.failed("list", &error))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::name::Kind;

    #[tokio::test]
    async fn the_bisection_finds_the_end_from_any_revision() {
        // The number of segments, and the revisions in each.
        for (segments, step) in [(1, 0), (1, 500), (1000, 1), (2500, 7), (2500, 0)] {
            let objects = Arc::new(object_store::memory::InMemory::new());
            let store = Store::new(objects, "memory", None);
            let chain = ChainId::random(7);
            let kind = Kind::Segment;
            for number in 0..segments {
                let start = 2 + number * step;
                let name = Name { chain, start, since: number, last: start + step, until: number + 1, kind };
                store.put(&name, bytes::Bytes::new()).await.unwrap();
            }
            let end = Point { chain, revision: 2 + segments * step, time: segments };
            for revision in [1, end.revision / 2, end.revision, end.revision + 1, 1_000_000_000] {
                assert_eq!(store.ends(7, revision).await.unwrap(), [end], "{segments} {step} {revision}");
            }
            assert_eq!(store.ends(8, 1).await.unwrap(), []);
        }
    }
}
