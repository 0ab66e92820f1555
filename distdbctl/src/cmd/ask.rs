//! Commands that are one request and one answer: each is defined once, and does the same by itself and
//! in a batch.

use common::ops::metrics::Metrics;
use common::ops::request::{OnceId, Request};
use serde::de::DeserializeOwned;

use crate::answer::{Answer, Said, Text};
use crate::args::command::Command;
use crate::args::command::cluster::Upgrade;
use crate::args::command::data::{Lease, Once};
use crate::args::command::keys::Conflicts;
use crate::client::Client;
use crate::cmd::{
    access, cluster, conflicts, fault, history, kv, leader, lease, merging, status, txn,
};
use crate::decode;
use crate::exit::Exit;
use crate::output::Output;
use crate::pages;
use crate::problem::Problem;

/// How an answer is understood.
pub(crate) type View = Box<dyn Fn(&[u8]) -> Result<Box<dyn Answer>, Problem> + Send>;

/// What a command asks, and how its answer is understood.
pub(crate) struct Ask {
    pub(crate) request: Request,
    pub(crate) once: Option<OnceId>,
    pub(crate) view: View,
    /// What is doubtful about its input.
    pub(crate) warnings: Vec<String>,
}

impl Ask {
    /// A request whose reply `see` turns into output.
    pub(crate) fn new<R: DeserializeOwned, A: Answer + 'static>(
        request: Request,
        see: impl Fn(R) -> A + Send + 'static,
    ) -> Self {
        Self::trying(request, move |reply| Ok(see(reply)))
    }

    /// Like `new`, but `see` may reject the reply.
    pub(crate) fn trying<R: DeserializeOwned, A: Answer + 'static>(
        request: Request,
        see: impl Fn(R) -> Result<A, Problem> + Send + 'static,
    ) -> Self {
        let view: View = Box::new(move |line| Ok(Box::new(see(decode::result(line)?)?)));
        Self { request, once: None, view, warnings: Vec::new() }
    }

    /// Passes the problems that its view finds through `explain`.
    pub(crate) fn explaining(self, explain: impl Fn(Problem) -> Problem + Send + 'static) -> Self {
        let view = self.view;
        Self { view: Box::new(move |line| view(line).map_err(&explain)), ..self }
    }

    /// Makes it execute at most once under that id, across all clients.
    pub(crate) fn once(self, once: Once) -> Self {
        Self { once: once.once, ..self }
    }

    /// What a command asks, if one request is all that it takes.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others take more, or ask no node")]
    pub(crate) fn of(command: Command) -> Result<Self, Problem> {
        match command {
            Command::Put(put) => kv::put(put),
            Command::Get(get) => kv::get(get),
            Command::Delete(delete) => kv::delete(delete),
            Command::List(list) => kv::list(list),
            Command::Incr(incr) => merging::incr(incr),
            Command::Add(add) => merging::only(merging::add(&add)?),
            Command::Remove(remove) => merging::only(merging::remove(&remove)?),
            Command::Conflicts(Conflicts::List { prefix }) => conflicts::list(prefix.as_deref()),
            Command::Conflicts(Conflicts::Show { key }) => conflicts::show(&key),
            Command::Conflicts(Conflicts::Resolve(it)) if it.take.is_none() => {
                conflicts::resolve(it)
            }
            Command::History(history) if history.limit.is_none() => history::history(&history.key),
            Command::Diff(diff) => history::diff(diff),
            Command::Compact(compact) => history::compact(&compact),
            Command::Txn(txn) => txn::txn(txn),
            Command::Lease(Lease::Grant { ttl, id, once }) => Ok(lease::grant(ttl, id).once(once)),
            Command::Lease(Lease::Show { id }) => Ok(lease::show(id)),
            Command::Lease(Lease::List) => Ok(lease::list()),
            Command::Lease(Lease::Renew { id }) => Ok(lease::renew(id)),
            Command::Lease(Lease::Revoke { id, once }) => Ok(lease::revoke(id).once(once)),
            Command::Leader(leader) => leader::leader(&leader),
            Command::Wait(wait) => cluster::wait(&wait),
            Command::Status(status) if !status.all => Ok(status::status()),
            Command::Members => Ok(status::members()),
            Command::Nodes => Ok(status::nodes()),
            Command::Member(member) => cluster::member(member),
            Command::Access(it) => access::access(it),
            Command::Mode(mode) => cluster::mode(mode),
            Command::Upgrade(Upgrade::Finalize) => Ok(cluster::finalize()),
            Command::Explain(explain) => cluster::explain(&explain),
            Command::Live => Ok(cluster::check(Request::Live)),
            Command::Ready => Ok(cluster::check(Request::Ready)),
            Command::Health(health) => Ok(cluster::health(health.backup_within)),
            Command::Metrics => Ok(Self::new(Request::Metrics, |metrics: Metrics| {
                Said::new(Text::plain(&metrics.text), metrics)
            })),
            Command::Sync(sync) => cluster::sync(&sync),
            Command::Fault(fault) => fault::fault(fault),
            _ => Err(Problem::usage("this command is not allowed in a batch")
                .with_hint("see distdbctl batch --help")),
        }
    }

    /// Sends the request and prints the answer. Each page is printed before the next is fetched.
    pub(crate) fn run(mut self, client: &mut Client, output: &mut Output) -> Result<Exit, Problem> {
        self.warnings.iter().for_each(|warning| output.note(warning));
        let mut exit = Exit::DONE;
        loop {
            let line = self.ask(client)?;
            let answered = output.answer(&*(self.view)(&line)?)?;
            exit = if exit == Exit::DONE { answered } else { exit };
            if !pages::go_on(&mut self.request, &line)? {
                return Ok(exit);
            }
        }
    }

    /// The answer, as it came.
    pub(crate) fn ask(&self, client: &mut Client) -> Result<Vec<u8>, Problem> {
        let asked = client.ask_line(&self.request, self.once.as_ref());
        let asked = asked.map_err(|problem| txn::blame_version(&self.request, problem));
        let is_wait = matches!(self.request, Request::Wait(_));
        asked.map_err(|problem| if is_wait { cluster::in_vain(problem) } else { problem })
    }
}
