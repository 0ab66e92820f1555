//! `init`: creates the cluster, unless it exists.

use clap::Args as ClapArgs;
use common::ops::admin;
use common::ops::cluster::Explain;
use common::ops::forming::{self, Initialized};
use common::ops::request::Request;

use crate::support::prepared_request::PreparedRequest;
use crate::term::answer::{CommandOutput, TextOutput};
use crate::term::client::{CliNodeClient, Deadline};
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::output::CliOutputStreams;

#[derive(Debug, ClapArgs)]
pub(crate) struct InitArgs {
    /// Create it even if seeds are unreachable; if one of them has a cluster, you get a second one
    #[arg(long)]
    force: bool,
}

/// Runs `init`, which creates a cluster. It passes on a warning if the node has found another
/// node's data next to its own empty data directory. That warning is fetched first, because the
/// node stops reporting it once it is in a cluster.
pub(crate) fn run(
    client: &mut CliNodeClient,
    args: &InitArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let request = Request::Explain(admin::Explain::new());
    let deadline = client.timeout() / 4;
    let explained = client.call_until::<Explain>(&request, Deadline::after(deadline));
    let mut facts = explained
        .ok()
        .and_then(|reply| reply.result)
        .into_iter()
        .flat_map(|explanation| explanation.facts);
    init(args, facts.find(|fact| fact.what == "other data").map(|fact| fact.is)).run(client, output)
}

pub(crate) fn init(init: &InitArgs, warning: Option<String>) -> PreparedRequest {
    let mut request = forming::Init::new();
    request.force = init.force;
    PreparedRequest::new(Request::Init(request), move |reply: Initialized| {
        let text = if reply.changed {
            format!("created the cluster {}", reply.cluster)
        } else {
            format!("the cluster {} already exists", reply.cluster)
        };
        CommandOutput::new(TextOutput::plain(text), reply).with_warning(warning.clone())
    })
}
