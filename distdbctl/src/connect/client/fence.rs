//! Fences the writes of the commands that send lines themselves, without retries: `call`, `batch`
//! and `import`. [`distdb_protocol::client::fence`] has the rules.

use distdb_client::raw::FencedLink;
use distdb_protocol::client::decode;
use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::fence::{self, FencedCall, Fencing};
use distdb_protocol::identity::ClusterId;
use distdb_protocol::ops::request::Call;
use serde::de::IgnoredAny;

use crate::connect::client::CliNodeClient;
use crate::connect::client::route::NodeConnector;
use crate::error::CliError;

impl CliNodeClient {
    /// Whether this process runs under a lock or for a queue's item, in any cluster.
    pub(crate) fn has_fences(&self) -> bool {
        !self.fences.is_empty()
    }

    /// Whether `call` must go through [`Self::fence`].
    pub(crate) fn may_fence(&self, call: &Call) -> bool {
        self.fences.concern(call)
    }

    /// Asks the node for the id of its cluster.
    pub(crate) fn cluster_id(&mut self) -> Result<ClusterId, CliError> {
        Ok(run_blocking(fence::cluster_id(&mut self.fence_driver()))?)
    }

    /// Returns the form in which to send the write `call`, as [`fence::prepare`] does.
    pub(crate) fn fence(
        &mut self,
        fencing: &mut Option<Fencing>,
        call: &Call,
    ) -> Result<FencedCall, CliError> {
        Ok(run_blocking(fence::prepare(&mut self.fence_driver(), fencing, call))?)
    }

    /// Sends the write `call` under this process's fences, and returns the node's answer, even if
    /// that is a failure.
    pub(crate) fn call_fenced_once(&mut self, call: &Call) -> Result<Vec<u8>, CliError> {
        let fenced = self.fence(&mut None, call)?;
        let line = self.link.ask_once(&fenced.call, self.link.deadline())?;
        self.finish_fenced(call, &fenced, line)
    }

    /// Returns the answer to `original`, given `line`, the answer to its `fenced` form. If this
    /// process has been freed of the job that has refused the write, this sends the write again.
    pub(crate) fn finish_fenced(
        &mut self,
        original: &Call,
        fenced: &FencedCall,
        line: Vec<u8>,
    ) -> Result<Vec<u8>, CliError> {
        // Spare a pipeline the parsing of each successful reply.
        if memchr::memmem::find(&line, b"\"fenced\"").is_some()
            && let Err(error) = decode::result::<IgnoredAny>(&line)
            && fenced.scope.is_freed_of(&self.fence_driver(), &error)
        {
            return self.call_fenced_once(original);
        }
        Ok(fenced.answer(line))
    }

    fn fence_driver(&mut self) -> FencedLink<'_, NodeConnector> {
        FencedLink { deadline: self.link.deadline(), link: &mut self.link, fences: &self.fences }
    }
}
