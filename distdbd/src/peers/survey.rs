//! The connections of a [`Survey`]: it dials the members, and for `recover` it also listens for
//! members that dial the stopped node.

use std::time::Duration;

use common::cluster::greeting::Greeting;
use common::cluster::hello::{Hello, HelloError, Purpose};
use common::cluster::members::{MEMBERS_MAX, Member};
use common::cluster::survey::{Knowledge, Response, Survey};
use common::ops::cluster::Report;
use common::peer::frame::Kind;
use common::sizes::LINE_BYTES_MAX;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::fault::Faults;
use crate::peers::handshake::{Channel, HandshakeError};
use crate::peers::{View, member_of};

/// The most connections that are accepted while listening: each member dials once or twice.
const ACCEPTED_MAX: usize = 4 * MEMBERS_MAX;

/// A node that asks its members.
#[derive(Debug, Clone)]
pub(crate) struct Surveyor {
    pub(crate) ours: View,
    pub(crate) faults: Faults,
    /// How long a member has for each step: to connect, to prove its key, and to answer.
    pub(crate) patience: Duration,
}

/// A node that has dialled this one as a member.
#[derive(Debug)]
pub(crate) enum Caller {
    /// Its key is known.
    Trusted(Member),
    Stranger(Member),
}

impl Surveyor {
    /// Asks all members at the same time, and those that they name as soon as they do.
    pub(crate) async fn complete(&self, mut survey: Survey) -> Survey {
        let mut asking = JoinSet::new();
        loop {
            for member in survey.take_unasked() {
                let surveyor = self.clone();
                asking.spawn(async move { (surveyor.ask(&member).await, member) });
            }
            match asking.join_next().await {
                Some(Ok((Some(response), member))) => survey.record(member, response),
                Some(Ok((None, _))) => {}
                Some(Err(error)) => std::panic::resume_unwind(error.into_panic()),
                None => return survey,
            }
        }
    }

    /// `None` if nothing listens at the member's address, or another program or node does.
    async fn ask(&self, member: &Member) -> Option<Response> {
        if self.faults.is_cut_off(&member.name) {
            return None;
        }
        let stream =
            timeout(self.patience, TcpStream::connect(&member.address)).await.ok()?.ok()?;
        let opening = Channel::open(stream, self.ours.key.dial().ok()?);
        let channel = match timeout(self.patience, opening).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(HandshakeError::Silent)) | Err(_) => return Some(Response::Unresponsive),
            Ok(Err(_)) => return None,
        };
        if !member.keys.contains(channel.peer) {
            return None;
        }
        let knowledge = match timeout(self.patience, self.fetch(channel)).await {
            Ok(Ok(report)) => Knowledge::of_report(&report).filter(|it| it.node == member.id),
            Ok(Err(HandshakeError::RefusedBy(refused))) if refused.is_removed => {
                return Some(Response::Removed);
            }
            Ok(Err(HandshakeError::RefusedBy(refused)))
                if refused.reason == HelloError::Stranger.to_string() =>
            {
                return Some(Response::Unacquainted);
            }
            Ok(Err(_)) | Err(_) => None,
        };
        Some(knowledge.map_or(Response::Silent, |it| Response::Knows(Box::new(it))))
    }

    async fn fetch(&self, mut channel: Channel) -> Result<Report, HandshakeError> {
        let mut greeting = Greeting::of(self.ours.hello.clone());
        (greeting.hello.purpose, greeting.asks_knowledge) = (Purpose::Report, true);
        channel.say(Kind::Hello, &greeting).await?;
        channel.hear(|frame| frame.json_of::<Hello>(Kind::Hello)).await?;
        channel.hear_up_to(LINE_BYTES_MAX, |frame| frame.json_of(Kind::Report)).await
    }

    /// Reads the greetings of those that dial within `patience`, and answers none.
    pub(crate) async fn listen(&self, listener: TcpListener) -> Vec<Caller> {
        let (until, mut greetings) = (Instant::now() + self.patience, JoinSet::new());
        for _ in 0..ACCEPTED_MAX {
            let Ok(accepted) = timeout_at(until, listener.accept()).await else { break };
            if let Ok((stream, _)) = accepted {
                let surveyor = self.clone();
                greetings.spawn(async move { surveyor.identify(stream).await });
            }
        }
        drop(listener);
        greetings.join_all().await.into_iter().flatten().collect()
    }

    async fn identify(&self, stream: TcpStream) -> Option<Caller> {
        let mut channel = Channel::open(stream, self.ours.key.accept().ok()?).await.ok()?;
        let greeting: Greeting = channel.hear(|frame| frame.json_of(Kind::Hello)).await.ok()?;
        let theirs = &greeting.hello;
        if theirs.keys.current != channel.peer {
            None
        } else if self.ours.is_unheard_of(theirs) {
            Some(Caller::Stranger(member_of(theirs)))
        } else {
            self.ours.check(theirs).ok().map(|()| Caller::Trusted(member_of(theirs)))
        }
    }
}
