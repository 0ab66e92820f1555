//! The requests that the daemon answers itself ([`DaemonOp`]). All others go to the core.

pub(crate) mod audit_log;
pub(crate) mod backup;
pub(crate) mod bug_report;
pub(crate) mod explain;
mod init;
pub(crate) mod invite;
pub(crate) mod login_throttle;

use common::node::Node;
use common::step::{Answer, Effects, Input, Protocol, RequestId};
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::metrics::Metrics;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Call;
use distdb_protocol::ops::served::DaemonOp;
use distdb_protocol::ops::status::Check;
use distdb_protocol::ops::{etcd_auth, frame};
use distdb_protocol::time::Time;
use distdb_service::probes::{self, Probe};

use crate::driver::Driver;

impl Driver {
    pub(super) fn on_request(
        &mut self,
        now: Time,
        id: RequestId,
        mut call: Box<Call>,
        effects: &mut Effects<Node>,
    ) {
        self.node.settle_user(&mut call);
        if let Some(outcome) = self
            .answer_during_shutdown(&call.request)
            .or_else(|| self.answer_while_fenced(&call.request))
            .or_else(|| self.login_throttle.check(&self.node, now, &call).err().map(Err))
        {
            return effects.answer(id, Answer::Reply(self.node.header(), outcome));
        }
        self.audit_log.on_request(&self.node, id, &mut call);
        if DaemonOp::of(&call.request).is_none() {
            return self.node.step(now, Input::Request { id, call }, effects);
        }
        let outcome = self.node.permit(&mut call).and_then(|()| self.serve(id, &call));
        if let Some(outcome) = outcome.transpose() {
            effects.answer(id, Answer::Reply(self.node.header(), outcome));
        }
    }

    /// Answers a request on the metrics port. `/livez` succeeds whenever the event loop runs, even
    /// with a hung disk, because a restart would not help.
    pub(super) fn answer_probe(&self, probe: Probe) -> Result<String, String> {
        match probe {
            Probe::Metrics => Ok(self.metrics()),
            Probe::Live => Ok(probes::OK.to_owned()),
            Probe::Ready => match self.ready() {
                Check { ok: true, .. } => Ok(probes::OK.to_owned()),
                Check { ok: false, reason } => Err(reason),
            },
        }
    }

    /// Handles a request that the daemon answers itself. Returns `None` if the answer comes later.
    fn serve(&mut self, id: RequestId, call: &Call) -> Result<Option<Reply>, Failure> {
        let now = self.now();
        Ok(Some(match DaemonOp::of(&call.request).expect("the others went to the core") {
            DaemonOp::Hello => {
                let peer = self.clients.credentials(id.connection);
                let mut hello = self.node.greet(self.faults.are_enabled(), peer);
                hello.features.extend(
                    [frame::FEATURE, distdb_protocol::key::FEATURE, etcd_auth::FEATURE]
                        .map(str::to_owned),
                );
                Reply::Hello(Box::new(hello))
            }
            DaemonOp::Status => {
                Reply::Status(Box::new(self.node.status_with(now, &self.host_facts())))
            }
            DaemonOp::Ready => Reply::Check(self.ready()),
            DaemonOp::Health => Reply::Health(self.health()),
            DaemonOp::Explain(params) => {
                let denial = self.node.explain_denial(now, call, self.host_facts());
                if denial.is_none() && self.explain_needs_survey() {
                    self.explain_later(id, params.clone(), call.timeout);
                    return Ok(None);
                }
                let explain = || self.node.explain(now, params, self.host_facts());
                Reply::Explain(Box::new(denial.unwrap_or_else(explain)))
            }
            DaemonOp::Init(params) => return self.init(id, params, call.timeout),
            DaemonOp::Metrics => Reply::Metrics(Metrics { text: self.metrics() }),
            DaemonOp::Fault(fault) => {
                let is_member = |name: &str| {
                    self.node.other_members().any(|member| member.name.as_str() == name)
                };
                Reply::Fault(self.faults.apply(fault.as_ref(), is_member)?)
            }
            DaemonOp::Trace(recent) => {
                Reply::Trace(self.event_sink.recent(self.origin.elapsed(), recent.clone()))
            }
            DaemonOp::Inspect(inspect) => return self.inspect(id, inspect).transpose(),
            DaemonOp::BackupMore(more) => {
                return self.backups.request_next_piece(id, more.clone()).map(|()| None);
            }
        }))
    }
}
