//! The connections of [`common::cluster::forming`].
//!
//! - `inquiry` asks one address for its card, and answers that question.
//! - [`seeker`] runs the rounds of an empty node, and carries out their verdicts.
//! - [`foreign`] notices other clusters.

pub(crate) mod foreign;
mod inquiry;
pub(crate) mod seeker;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use common::cluster::forming::Forming;
use common::identity::NodeName;
use common::invitation::Verifier;
use common::invitation::secret::Secret;
use common::peer::frame::{Frame, Kind};
use serde::Deserialize;

use crate::peers::Shared;
use crate::peers::forming::foreign::{Comparison, ForeignClusters, UnknownMember};
use crate::peers::forming::inquiry::Inquiry;
use crate::peers::handshake::{Channel, HandshakeError};
use crate::proof;

/// What the peer port, the seeker and the driver share.
#[derive(Debug, Clone, Default)]
pub(crate) struct Formation {
    /// That of `--secret-file`.
    pub(crate) secret: Option<Verifier>,
    pub(crate) foreign: ForeignClusters,
    pub(crate) unknown: UnknownMember,
    forming: Arc<Mutex<Forming>>,
}

impl Formation {
    pub(crate) fn new(secret: Option<&Secret>, initial: Option<BTreeSet<NodeName>>) -> Self {
        Self {
            secret: secret.map(|secret| proof::verifier(&secret.0)),
            foreign: ForeignClusters::default(),
            unknown: UnknownMember::default(),
            forming: Arc::new(Mutex::new(Forming::new(initial.unwrap_or_default()))),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Forming> {
        self.forming.lock().expect("no holder panics")
    }
}

/// The first frame of a connection that only asks a question.
#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum Question {
    Inquiry(Box<Inquiry>),
    Comparison(Comparison),
}

impl Question {
    pub(super) fn of(frame: &Frame<'_>) -> Option<Self> {
        frame.json_of(Kind::Application).ok()
    }

    pub(super) async fn answer(
        self,
        channel: Channel,
        shared: &Shared,
    ) -> Result<(), HandshakeError> {
        match self {
            Self::Inquiry(it) => inquiry::answer(channel, *it, shared).await,
            Self::Comparison(it) => foreign::answer(channel, it, shared).await,
        }
    }
}
