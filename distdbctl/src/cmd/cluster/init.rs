//! `init`: creates the cluster, unless it exists.

use clap::Args as ClapArgs;
use distdb_protocol::ops::forming::{self, Initialized};
use distdb_protocol::ops::request::Request;

use crate::cmd::prepared_request::PreparedRequest;
use crate::output::answer::{CommandOutput, TextOutput};

#[derive(Debug, ClapArgs)]
pub(crate) struct InitArgs {
    /// Create it despite unreachable seeds or old data on this machine; you may get a second
    /// cluster
    #[arg(long)]
    force: bool,
}

pub(crate) fn init(init: &InitArgs) -> PreparedRequest {
    let mut request = forming::Init::new();
    request.force = init.force;
    PreparedRequest::new(Request::Init(request), move |reply: Initialized| {
        let text = if reply.changed {
            format!("created the cluster {}", reply.cluster)
        } else {
            format!("the cluster {} already exists", reply.cluster)
        };
        CommandOutput::new(TextOutput::plain(text), reply)
    })
}
