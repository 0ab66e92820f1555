//! `init`: creates the cluster, unless it exists.

use clap::Args as ClapArgs;
use distdb_protocol::ops::admin;
use distdb_protocol::ops::cluster::Explain;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::forming::{self, Initialized};
use distdb_protocol::ops::request::Request;

use crate::support::prepared_request::PreparedRequest;
use crate::term::answer::{CommandOutput, TextOutput};
use crate::term::client::{CliNodeClient, Deadline};
use crate::term::error::CliError;

#[derive(Debug, ClapArgs)]
pub(crate) struct InitArgs {
    /// Create it despite unreachable seeds or old data on this machine; you may get a second
    /// cluster
    #[arg(long)]
    force: bool,
}

/// Fails if the node has found another node's data next to its own empty data directory, as after a
/// change of the host name. A new cluster would then give clients empty keys in place of that data.
fn refuse_other_data(client: &mut CliNodeClient) -> Result<(), CliError> {
    let request = Request::Explain(admin::Explain::new());
    let deadline = client.timeout() / 4;
    let explained = client.call_until::<Explain>(&request, Deadline::after(deadline));
    let mut facts = explained
        .ok()
        .and_then(|reply| reply.result)
        .into_iter()
        .flat_map(|explanation| explanation.facts);
    let Some(fact) = facts.find(|fact| fact.what == "other data") else { return Ok(()) };
    let failure = Failure::new(ErrorCode::ConditionFailed, fact.is);
    Err(failure.with_hint("to create an empty cluster all the same, add --force").into())
}

pub(crate) fn init(init: &InitArgs) -> PreparedRequest {
    let mut request = forming::Init::new();
    request.force = init.force;
    let prepared = PreparedRequest::new(Request::Init(request), move |reply: Initialized| {
        let text = if reply.changed {
            format!("created the cluster {}", reply.cluster)
        } else {
            format!("the cluster {} already exists", reply.cluster)
        };
        CommandOutput::new(TextOutput::plain(text), reply)
    });
    if init.force { prepared } else { prepared.checking(refuse_other_data) }
}
