//! Checks that the store and the key file can still restore what `run` reports as saved.
//!
//! An audit lists the open chain from its last snapshot on. It reads the objects that this process has neither written nor
//! read, and those that have changed since.

use std::collections::BTreeMap;
use std::sync::Arc;

use changes::Position;
use futures_util::{StreamExt as _, stream};

use super::jobs::Jobs;
use crate::catalog::{CatalogBuilder, Route};
use crate::listed::{Listed, Stamp};
use crate::name::{Name, Object};
use crate::{Backup, Error, Point, Result, Target, blocking};

/// The number of objects that are read at a time.
const READS_IN_FLIGHT: usize = 6;

/// The end of a chain, which the store must have.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tail {
    /// Another process may have saved a later snapshot.
    pub(super) snapshot: Object,
    /// The revision at which a listing starts first.
    pub(super) floor: i64,
    pub(super) end: Point,
}

impl Tail {
    /// The route from the last snapshot to the end or beyond, and the stamps of its objects.
    pub(super) async fn route(self, backup: &Backup) -> Result<(Route, BTreeMap<Name, Stamp>)> {
        match self.route_from(backup, self.floor).await {
            Err(Error::Broken { .. }) => self.route_from(backup, 0).await,
            route => route,
        }
    }

    async fn route_from(self, backup: &Backup, floor: i64) -> Result<(Route, BTreeMap<Name, Stamp>)> {
        let base = self.snapshot.name;
        let mut builder = CatalogBuilder::default();
        let mut stamps = BTreeMap::new();
        let add = |listed| {
            if let Listed::Object { object, stamp, .. } = listed
                && is_behind(&object.name, &base)
            {
                stamps.insert(object.name, stamp);
                builder.add(listed);
            }
        };
        backup.store.list(Some((base.chain, floor)), add).await?;
        let route = builder.finish().chains.first().and_then(|chain| chain.route_to(Target::Latest).ok());
        let route = route.ok_or_else(|| Error::broken(format!("{base} is missing")))?;
        if route.end.reaches(self.end) {
            return Ok((route, stamps));
        }
        let problem = format!("the last objects of chain {} are missing", base.chain);
        Err(route.gap().unwrap_or(Error::Broken { problem, restorable: Some(route.end) }))
    }
}

fn is_behind(name: &Name, snapshot: &Name) -> bool {
    name.chain == snapshot.chain && (name == snapshot || name.goes_beyond(snapshot))
}

/// What an audit has found in a chain that can be restored.
#[derive(Debug)]
pub(super) struct Audit {
    pub(super) floor: i64,
    /// Whether another process has saved segments behind a gap.
    pub(super) has_gap: bool,
    /// The highest position that another process has saved since the last audit.
    pub(super) foreign: Option<Position>,
}

impl Jobs {
    /// Takes the keys that the key file has now, and checks the tail with them.
    pub(super) async fn audit(&mut self, tail: Tail) -> Result<Audit> {
        let keys = Arc::clone(&self.backup.keys);
        if let Some(keys) = blocking(move || keys.changed()).await? {
            self.monitor.info("the key file has changed");
            self.backup.keys = Arc::new(keys);
            self.readable = Arc::default();
        }
        match self.read_tail(tail).await {
            // The retention may have deleted the objects after a newer snapshot.
            Err(Error::Broken { .. }) => self.read_tail(tail).await,
            audit => audit,
        }
    }

    async fn read_tail(&self, tail: Tail) -> Result<Audit> {
        let (route, stamps) = tail.route(&self.backup).await?;
        let base = route.snapshot.name;
        let floor = route.segments.first().map_or(tail.floor, |first| first.name.start).min(base.start);
        let mut audit = Audit { floor, has_gap: route.gap().is_some(), foreign: None };
        let mut unknown = route.segments;
        unknown.insert(0, route.snapshot);
        unknown.retain(|object| self.readable.lock().get(&object.name) != stamps.get(&object.name));
        let reads = stream::iter(unknown).map(|object| async move { (object.name, self.read(object).await) });
        let mut reads = reads.buffered(READS_IN_FLIGHT);
        while let Some((name, position)) = reads.next().await {
            let before = base.end().max(Point { chain: name.chain, revision: name.start, time: name.since });
            let position = position.map_err(|error| error.after((name != base).then_some(before)))?;
            audit.foreign =
                audit.foreign.into_iter().chain([position]).max_by_key(|foreign| foreign.revision);
            self.readable.lock().insert(name, stamps[&name]);
        }
        self.readable.lock().retain(|name, _| is_behind(name, &base));
        Ok(audit)
    }
}
