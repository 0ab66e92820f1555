//! The fences of a client's writes: the part of [`distdb_protocol::client::fence`] that looks at
//! this process, and its blocking driver.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Arc, OnceLock};

use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::fence::inherited::{JobFence, VARIABLE};
use distdb_protocol::client::fence::{self, FenceDriver};
use distdb_protocol::client::{Error, Patience, decode};
use distdb_protocol::identity::ClusterId;
use distdb_protocol::ops::failure::Applied;
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::reply::ReplyLine;
use distdb_protocol::ops::request::Call;
use nix::unistd::getsid;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::raw::{Deadline, Link, Transport};

/// The locks and queue items that a client works under. The default has none.
#[derive(Debug, Clone, Default)]
pub struct WriteFences {
    /// The jobs of `distdbctl` that have started this process, the outermost first.
    jobs: Arc<[JobFence]>,
    /// The fences of the guards that this client comes from, which are in its own cluster.
    guards: Fences,
    pub(crate) finalized_cluster: Arc<OnceLock<ClusterId>>,
}

impl WriteFences {
    /// Returns the fences that the environment passes to this process.
    pub fn inherited() -> Self {
        let value = std::env::var(VARIABLE).unwrap_or_default();
        Self { jobs: JobFence::parse_all(&value).into(), ..Self::default() }
    }

    /// Returns these fences, with those of an `inner` guard.
    #[must_use]
    pub fn around(&self, inner: Fences) -> Self {
        Self { guards: self.guards.around(inner), ..self.clone() }
    }

    /// Returns whether no write needs a fence, in any cluster.
    pub fn is_empty(&self) -> bool {
        self.guards.is_empty() && self.jobs_of_session().next().is_none()
    }

    /// Returns whether `call` may need a fence.
    pub fn concern(&self, call: &Call) -> bool {
        !self.is_empty() && call.request.writes_keys()
    }

    /// Returns the name and value of the variable for the command of a job, which holds the lock or
    /// the item in `fences`.
    pub fn variable(cluster: ClusterId, fences: Fences, job_id: u128) -> (&'static str, String) {
        let own = JobFence { session: session(), cluster, fences, job_id: Some(job_id) };
        let outer = Self::inherited();
        let jobs = outer.jobs_of_session().filter(|job| !is_freed(job)).chain([&own]);
        (VARIABLE, Vec::from_iter(jobs.map(JobFence::to_string)).join(" "))
    }

    /// Returns the innermost token and lease that bind this process in `cluster` at this moment.
    pub(crate) fn in_cluster(&self, cluster: ClusterId) -> Fences {
        let jobs = self.jobs_of_session().filter(|job| job.cluster == cluster && !is_freed(job));
        jobs.fold(Fences::default(), |outer, job| outer.around(job.fences)).around(self.guards)
    }

    fn jobs_of_session(&self) -> impl Iterator<Item = &JobFence> {
        self.jobs.iter().filter(|job| job.session == session())
    }
}

fn session() -> i32 {
    getsid(None).expect("a process may ask for its own session").as_raw()
}

/// Whether `job` has ended without a stop, so that the processes which it has left are free of it.
fn is_freed(job: &JobFence) -> bool {
    let connect = |id| UnixDatagram::unbound()?.connect_addr(&ended_job_address(id));
    job.job_id.is_some_and(|id| connect(id).is_ok())
}

/// Returns the abstract socket that the guard of the job `job_id` binds to free its processes.
pub fn ended_job_address(job_id: u128) -> SocketAddr {
    SocketAddr::from_abstract_name(format!("distdb-ended-{job_id:x}")).expect("it is short")
}

/// Sends a fenced write, and the reads that it needs, over a [`Link`].
#[derive(Debug)]
pub struct FencedLink<'a, T: Transport> {
    pub link: &'a mut Link<T>,
    pub fences: &'a WriteFences,
    pub deadline: Deadline,
}

impl<T: Transport> FenceDriver for FencedLink<'_, T> {
    async fn send(&mut self, call: Call) -> Result<Vec<u8>, Error> {
        let is_lasting = self.link.policy().is_lasting;
        let patience = if is_lasting { Patience::Lasting } else { Patience::Failover };
        let attempts = self.link.attempts(call, self.deadline).with_patience(patience);
        Ok(self.link.run::<IgnoredAny>(attempts)?.1)
    }

    fn fences(&self, cluster: ClusterId) -> Fences {
        self.fences.in_cluster(cluster)
    }

    fn finalized_cluster(&self) -> &OnceLock<ClusterId> {
        &self.fences.finalized_cluster
    }
}

impl<T: Transport> Link<T> {
    /// Sends `call` with retries, under `fences` if they concern it. Returns the parsed answer and
    /// the raw line.
    pub fn run_fenced<R: DeserializeOwned>(
        &mut self,
        call: Call,
        fences: &WriteFences,
        deadline: Deadline,
    ) -> Result<(ReplyLine<R>, Vec<u8>), Error> {
        if !fences.concern(&call) {
            return self.run(self.attempts(call, deadline));
        }
        let mut driver = FencedLink { link: self, fences, deadline };
        parse_answer(run_blocking(fence::write(&mut driver, &call))?)
    }
}

/// Parses the answer to a fenced write, which the node has carried out.
pub(crate) fn parse_answer<R: DeserializeOwned>(
    line: Vec<u8>,
) -> Result<(ReplyLine<R>, Vec<u8>), Error> {
    match decode::reply(&line) {
        Ok(reply) => Ok((reply, line)),
        Err(error) if error.code().is_none() => Err(error.with_applied(Applied::Unknown)),
        Err(error) => Err(error),
    }
}
