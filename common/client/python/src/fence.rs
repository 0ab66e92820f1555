//! Chooses the fences of a write, by its argument `fence` and the enclosing `with` blocks.

use std::sync::Arc;

use distdb_client::protocol::fences::Fences;
use distdb_client::tokio::{BlockFence, Client};
use pyo3::intern;
use pyo3::prelude::*;

use crate::classes::BLOCKS;
use crate::guard::Guard;

/// The argument `fence` of a write.
#[derive(Clone, Copy)]
pub(crate) enum Fence {
    /// The default: the fences of the enclosing blocks, and of the job that this process runs in.
    Enclosing,
    /// Python's `None`.
    Off,
    /// A token that takes the place of the innermost lock.
    Token(u64),
}

impl Fence {
    pub(crate) fn token(self) -> Option<u64> {
        if let Self::Token(token) = self { Some(token) } else { None }
    }

    /// Returns a clone of `client` whose writes have this fence.
    pub(crate) fn apply(self, py: Python<'_>, client: &Client) -> PyResult<Client> {
        if matches!(self, Self::Off) {
            return Ok(client.unfenced());
        }
        let mut blocks = enclosing_fences(py)?;
        if let Some(token) = self.token() {
            blocks.push(Arc::new(BlockFence::new(client, Fences::of_token(token))));
        }
        Ok(client.within(blocks))
    }
}

/// Returns the fences of the blocks that enclose the calling code, the outermost first.
pub(crate) fn enclosing_fences(py: Python<'_>) -> PyResult<Vec<Arc<BlockFence>>> {
    let entered = BLOCKS.get(intern!(py, "ENTERED"))?.call_method0(intern!(py, "get"))?;
    let guards: Vec<Bound<'_, Guard>> = entered.extract()?;
    Ok(guards.iter().filter_map(|guard| guard.get().fence()).collect())
}

impl FromPyObject<'_, '_> for Fence {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        Ok(value.extract::<Option<u64>>()?.map_or(Self::Off, Self::Token))
    }
}
