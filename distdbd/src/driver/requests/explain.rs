//! Answers `explain` while members are missing. A background task first queries the other members
//! for what they know, which is called a survey.

use std::time::Duration;

use common::cluster::survey::Survey;
use common::diagnosis::Findings;
use common::node::Node;
use common::step::{Answer, Effects, RequestId};
use distdb_protocol::ops::admin::Explain;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::shell;
use tokio::sync::watch;

use crate::driver::Driver;
use crate::peers::PeerInput;
use crate::peers::member_survey::{MemberSurveyor, SurveyedExplainRequest};

/// When `explain` queries another member, the timeout for each step: connecting, the handshake, and
/// the answer. It is short, because an operator is waiting.
const SURVEY_STEP_TIMEOUT: Duration = Duration::from_millis(500);

/// For this long after the daemon's start, `explain` treats the node as just started. After that,
/// every running member has had time to connect to it.
const START_TIME: Duration = Duration::from_secs(2);

/// The most `explain` requests that may wait while this node queries the other members. Further
/// requests are answered at once, from what this node knows itself.
const WAITING_MAX: usize = 256;

/// The `explain` requests that wait for a survey of the other members. They share one survey, so
/// that clients can't multiply the connections to peers.
#[derive(Debug, Default)]
pub(crate) struct PendingExplainRequests {
    waiting: usize,
    /// What the other members have answered so far to this node's queries for `explain`. The
    /// channel closes when all queries have ended.
    survey: Option<watch::Receiver<Survey>>,
}

impl Driver {
    /// Whether an `explain` request should query the other members before it is answered.
    pub(super) fn explain_needs_survey(&self) -> bool {
        (self.node.wants_survey() || !self.peers.shared().left_behind.current().is_empty())
            && self.shutdown.is_none()
            && self.pending_explains.waiting < WAITING_MAX
    }

    /// Queries the other members in the background, and then has the `explain` request answered.
    /// Waits for them at most half of the request's `timeout`, so that the answer is still in time.
    pub(super) fn explain_later(
        &mut self,
        id: RequestId,
        params: Explain,
        timeout: Option<Duration>,
    ) {
        self.pending_explains.waiting += 1;
        let mut progress = self.join_survey();
        let inputs = self.peers.shared().inputs.clone();
        let time_max = timeout.map_or(Duration::MAX, |timeout| timeout / 2);
        tokio::spawn(async move {
            let complete = async { while progress.changed().await.is_ok() {} };
            let is_cut_short = tokio::time::timeout(time_max, complete).await.is_err();
            let survey = progress.borrow().clone();
            let surveyed = Box::new(SurveyedExplainRequest { id, params, survey, is_cut_short });
            // Sending fails only while the process is exiting.
            let _ = inputs.send(PeerInput::Surveyed(surveyed)).await;
        });
    }

    /// Starts querying the other members for `explain`, unless such a survey is already running.
    /// Returns a receiver of the survey's results.
    fn join_survey(&mut self) -> watch::Receiver<Survey> {
        if let Some(open) =
            self.pending_explains.survey.as_ref().filter(|survey| survey.has_changed().is_ok())
        {
            return open.clone();
        }
        let shared = self.peers.shared();
        let surveyor = MemberSurveyor {
            ours: shared.view(),
            faults: shared.faults.clone(),
            step_timeout: SURVEY_STEP_TIMEOUT,
        };
        let (sender, progress) = watch::channel(Survey::new(&self.node.knowledge()));
        tokio::spawn(async move { surveyor.fill(&sender).await });
        self.pending_explains.survey.insert(progress).clone()
    }

    pub(crate) fn on_surveyed(
        &mut self,
        surveyed: SurveyedExplainRequest,
        effects: &mut Effects<Node>,
    ) {
        let SurveyedExplainRequest { id, params, mut survey, is_cut_short } = surveyed;
        self.pending_explains.waiting -= 1;
        survey.set_strangers(self.peers.shared().strangers.current());
        survey.set_left_behind(self.peers.shared().left_behind.current());
        let mut findings = Findings::of(survey);
        let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
        findings.command = Some(without_join(words));
        findings.has_just_started = self.origin.elapsed() < START_TIME;
        findings.is_cut_short = is_cut_short;
        findings.host = self.host_facts();
        let explained = self.node.explain_with(self.now(), &params, &findings);
        let outcome = Ok(Reply::Explain(Box::new(explained)));
        effects.answer(id, Answer::Reply(self.node.header(), outcome));
    }
}

/// Quotes the daemon's arguments for a shell. It omits `--join` and `--join-file`, since join
/// tokens are secret.
fn without_join(mut words: impl Iterator<Item = String>) -> String {
    let mut kept = Vec::new();
    while let Some(word) = words.next() {
        if word == "--join" || word == "--join-file" {
            words.next();
        } else if !word.starts_with("--join=") && !word.starts_with("--join-file=") {
            kept.push(shell::quoted(&word));
        }
    }
    kept.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_quoted_and_has_no_token() {
        let words = ["distdbd", "--join", "secret", "--data-dir", "it's here", "--join=secret"];
        let line = without_join(words.into_iter().map(str::to_owned));
        assert_eq!(line, r"distdbd --data-dir 'it'\''s here'");
    }
}
