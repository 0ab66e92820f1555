//! The environment variable through which a job of `distdbctl` names its lock or its queue item to
//! the processes of its command.
//!
//! The value has a word for each job, the outermost first: `SESSION:CLUSTER:0:TOKEN` for a lock,
//! and `SESSION:CLUSTER:lease:ID` for an item. Release 0.8.0 reads the first form, whose third part
//! must be a number for it, and ignores the second. After a job's word comes `job=ID`.

use std::fmt;

use crate::identity::ClusterId;
use crate::ops::fences::Fences;

/// The name of the variable.
pub const VARIABLE: &str = "DISTDB_FENCES";

/// The lock or the item of a job that this process has been started by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobFence {
    /// The job's process session. A process in another session is a daemon, which may outlive the
    /// job, so the fence does not bind it.
    pub session: i32,
    pub cluster: ClusterId,
    /// Has either a token or a lease.
    pub fences: Fences,
    /// The id under which the job's guard frees the processes that outlive the job. `None` if the
    /// job runs under release 0.8.0.
    pub job_id: Option<u128>,
}

impl JobFence {
    /// Parses the variable's value, and skips the words that it does not know.
    pub fn parse_all(value: &str) -> Vec<Self> {
        let next_words = value.split(' ').skip(1).chain([""]);
        value
            .split(' ')
            .zip(next_words)
            .filter_map(|(word, next)| Self::parse(word, next))
            .collect()
    }

    fn parse(word: &str, next_word: &str) -> Option<Self> {
        let [session, cluster, kind, id] = *Vec::from_iter(word.split(':')) else { return None };
        let fences = match kind {
            "lease" => Fences::of_lease(id.parse().ok()?),
            _ => Fences::of_token(id.parse().ok()?),
        };
        Some(Self {
            session: session.parse().ok()?,
            cluster: ClusterId(u64::from_str_radix(cluster, 16).ok()?),
            fences,
            job_id: next_word.strip_prefix("job=").and_then(|id| id.parse().ok()),
        })
    }
}

impl fmt::Display for JobFence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:", self.session, self.cluster)?;
        match self.fences.lease {
            Some(lease) => write!(f, "lease:{lease}")?,
            None => write!(f, "0:{}", self.fences.token.unwrap_or_default())?,
        }
        self.job_id.map_or(Ok(()), |id| write!(f, " job={id}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::LeaseId;

    #[test]
    fn jobs_read_as_they_were_written() {
        let jobs = [
            (1, Fences::of_token(7), None),
            (u64::MAX, Fences::of_token(u64::MAX), Some(u128::MAX)),
            (2, Fences::of_lease(LeaseId(0x1a)), Some(3)),
        ];
        let jobs = jobs.map(|(cluster, fences, job_id)| JobFence {
            session: 12,
            cluster: ClusterId(cluster),
            fences,
            job_id,
        });
        assert_eq!(JobFence::parse_all(&jobs.map(|job| job.to_string()).join(" ")), jobs);
    }

    #[test]
    fn the_lock_of_the_previous_release_is_read() {
        let fences = Fences::of_token(7);
        let job = JobFence { session: 12, cluster: ClusterId(0xab), fences, job_id: None };
        assert_eq!(JobFence::parse_all("12:00000000000000ab:9876543210:7"), [job]);
    }
}
