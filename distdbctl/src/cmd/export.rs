//! `export`: keys and values as JSON, an object a line.

use common::key::Key;
use common::modes::Mode;
use common::ops::bytes::{Base64Bytes, TextBytes};
use common::ops::keys::Range;
use common::ops::reply::List;
use common::ops::request::Request;
use serde::{Deserialize, Serialize};

use crate::args::command::data::Export;
use crate::client::Client;
use crate::cmd::kv;
use crate::exit::Exit;
use crate::output::Output;
use crate::problem::Problem;

/// A line: a key, and its value in one of two ways.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Line {
    pub(super) key: Key,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) value: Option<TextBytes>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) value_b64: Option<Base64Bytes>,
}

/// Page by page, all as of one revision where the mode has such.
pub(crate) fn export(
    client: &mut Client,
    export: &Export,
    output: &mut Output,
) -> Result<Exit, Problem> {
    let (prefix, read) = (kv::prefix(export.prefix.as_deref())?, export.freshness.read());
    let range = Range { prefix, read, ..Range::new() };
    let (mut leased, mut is_torn) = (0_u64, false);
    client.pages(Request::List(range), |header, page: List| {
        is_torn |= page.more && header.mode != Some(Mode::Raft);
        for item in page.items {
            leased += u64::from(item.lease.is_some());
            output.json(&Line { key: item.key, value: item.value, value_b64: item.value_b64 })?;
        }
        Ok(())
    })?;
    if is_torn {
        output.note(
            "the export is not a point-in-time snapshot: some keys are in causal or broadcast mode",
        );
    }
    if leased > 0 {
        output.note(&format!(
            "leases are not exported: keys with a TTL ({leased}) won't expire after an import"
        ));
    }
    Ok(Exit::DONE)
}
