//! Takes the place of the sampler on platforms without one.

use std::thread::JoinHandle;

use crate::{Error, Result, Samples};

/// There is none.
#[derive(Debug)]
pub(crate) enum Sampler {}

impl Sampler {
    pub(crate) fn start() -> Result<(Self, JoinHandle<Samples>)> {
        Err(Error::Unsupported)
    }
}
