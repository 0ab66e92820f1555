//! `init`: creates the cluster, unless it exists.

use clap::Args as ClapArgs;
use common::ops::forming::{self, Initialized};
use common::ops::request::Request;

use crate::support::prepared_request::PreparedRequest;
use crate::term::answer::{CommandOutput, TextOutput};

#[derive(Debug, ClapArgs)]
pub(crate) struct InitArgs {
    /// Create it even if seeds are unreachable; if one of them has a cluster, you get a second one
    #[arg(long)]
    force: bool,
}

pub(crate) fn init(init: &InitArgs) -> PreparedRequest {
    let mut request = forming::Init::new();
    request.force = init.force;
    PreparedRequest::new(Request::Init(request), |reply: Initialized| {
        let text = match reply.changed {
            true => format!("created the cluster {}", reply.cluster),
            false => format!("the cluster {} already exists", reply.cluster),
        };
        CommandOutput::new(TextOutput::plain(text), reply)
    })
}
