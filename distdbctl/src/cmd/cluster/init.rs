//! `init`: creates the cluster, unless it exists.

use clap::Args as ClapArgs;
use common::ops::forming::{self, Initialized};
use common::ops::request::Request;

use crate::support::single_request::Ask;
use crate::term::answer::{CommandOutput, Text};

#[derive(Debug, ClapArgs)]
pub(crate) struct Init {
    /// Create it even if seeds are unreachable; if one of them has a cluster, you get a second one
    #[arg(long)]
    force: bool,
}

pub(crate) fn init(init: &Init) -> Ask {
    let mut request = forming::Init::new();
    request.force = init.force;
    Ask::new(Request::Init(request), |reply: Initialized| {
        let text = match reply.changed {
            true => format!("created the cluster {}", reply.cluster),
            false => format!("the cluster {} already exists", reply.cluster),
        };
        CommandOutput::new(Text::plain(text), reply)
    })
}
