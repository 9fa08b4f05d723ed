//! Takes the place of the sampler on platforms without one.

use std::thread::JoinHandle;

use crate::{Error, Result, Samples};

pub(crate) use self::NoSampler as Sampler;

/// A sampler that cannot be started.
#[derive(Debug)]
pub(crate) enum NoSampler {}

impl NoSampler {
    pub(crate) fn start() -> Result<(Self, JoinHandle<Samples>)> {
        Err(Error::Unsupported)
    }
}
