//! Accepts the agent's clients, and hands each connection to the link to a member. While there is
//! no link, the agent answers the requests itself.

use std::io::{self, Write};
use std::time::Duration;

use bytes::Buf;
use distdb_protocol::ops::Id;
use distdb_protocol::ops::condition::Condition;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::reply::{Header, Reply, ReplyLine};
use distdb_protocol::ops::request::{Call, Request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::agent::link_state::{ClientAwaitingUplink, UplinkState};
use crate::args::DaemonArgs;
use crate::control::connection::parse;
use crate::control::limits::memory_budget::ClientMemoryBudget;
use crate::control::line_separators::append_escaped;
use crate::control::request_buffer::first_message;
use crate::control::socket::{ControlListener, hangup};
use crate::control::{ACCEPT_PAUSE, too_many};

/// The maximum number of client connections to one agent. Each unprivileged user may open a quarter
/// of them. By default, a member accepts no more than this from one agent.
const CONNECTIONS_MAX: usize = 2_048;

/// For this long after the link to a member has ended, requests wait for a new link before they
/// fail.
const FAILOVER_TIME: Duration = Duration::from_secs(1);

/// The maximum length of a request while there is no link to a member. A longer request is refused
/// without being parsed, and its connection is closed.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

pub(super) struct AgentClientListener {
    budget: ClientMemoryBudget,
    state: watch::Receiver<UplinkState>,
}

impl AgentClientListener {
    pub(super) fn new(
        args: &DaemonArgs,
        descriptors: usize,
        state: watch::Receiver<UplinkState>,
    ) -> Self {
        let budget = ClientMemoryBudget::of_daemon(descriptors.min(CONNECTIONS_MAX), args);
        Self { budget, state }
    }

    pub(super) async fn accept(self, mut listener: ControlListener) {
        loop {
            match listener.accept().await {
                Ok(socket) => drop(self.admit(socket)), // If this fails, the client is gone.
                Err(error) => {
                    tracing::warn!(%error, "can't accept a client");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn admit(&self, socket: UnixStream) -> io::Result<()> {
        let uid = socket.peer_cred()?.uid();
        let name = self.state.borrow().name.clone();
        let Some(permit) = self.budget.connection(uid.into()) else {
            return socket.into_std()?.write_all(&too_many(&self.budget, name));
        };
        let share = self.budget.share(uid.into());
        let state = self.state.clone();
        tokio::spawn(async move {
            let user = share.names.of_agent_client(uid, name).await;
            let unsent = Default::default();
            serve(ClientAwaitingUplink { socket, uid, user, unsent, permit }, state).await
        });
        Ok(())
    }
}

/// Waits until the agent is connected to a member, and then hands `client` over to be relayed
/// there. Meanwhile, the agent answers the client's requests itself.
async fn serve(
    mut client: ClientAwaitingUplink,
    states: watch::Receiver<UplinkState>,
) -> io::Result<()> {
    let mut changes = states.clone();
    loop {
        let linked = async {
            let is_open = |state: &UplinkState| {
                state.link.as_ref().is_some_and(|(_, link)| !link.is_closed())
            };
            changes.wait_for(is_open).await.ok()?.link.clone()
        };
        let reply = tokio::select! {
            biased;
            Some((_, link)) = linked => match link.reserve().await {
                Ok(slot) => {
                    slot.send(client);
                    return Ok(());
                }
                Err(_) => continue,
            },
            reply = answer_offline(&mut client, &states) => reply?,
        };
        let header = Header::of(states.borrow().name.clone());
        let mut line = Vec::new();
        let answer = ReplyLine::new(reply.id, header, reply.outcome);
        append_escaped(&mut line, |line| answer.append_to(line));
        line.push(b'\n');
        client.socket.write_all(&line).await?;
        let Some(length) = reply.length else { return Ok(()) };
        client.unsent.advance(length);
    }
}

/// The agent's own reply to a request, while it has no link to a member.
struct AgentOfflineReply {
    id: Option<Id>,
    outcome: Result<Reply, Failure>,
    /// The length of the answered request, which is removed from the client's buffer after the
    /// reply. `None` means that the connection is closed after the reply instead.
    length: Option<usize>,
}

/// Reads the client's next request while the agent has no link to a member. Waits a while for a
/// link, and then returns the agent's own reply.
///
/// If a link comes up, the caller cancels this future. The request is still in `client.unsent`
/// then, and is forwarded to the member.
async fn answer_offline(
    client: &mut ClientAwaitingUplink,
    state: &watch::Receiver<UplinkState>,
) -> io::Result<AgentOfflineReply> {
    let refuse_and_close =
        |failure| Ok(AgentOfflineReply { id: None, outcome: Err(failure), length: None });
    let (call, length) = loop {
        match first_message(&client.unsent, 0) {
            Ok(Some(message)) => break (parse(message), Some(message.len() + 1)),
            Ok(None) if client.unsent.len() <= REQUEST_BYTES_MAX => {}
            Ok(None) => return refuse_and_close(state.borrow().refusal()),
            Err(reason) => return refuse_and_close(Failure::bad_request(reason)),
        }
        match client.socket.read_buf(&mut client.unsent).await? {
            // At the end of the input, accept a last JSON line that lacks its newline.
            0 if client.unsent.starts_with(b"{") => client.unsent.extend(b"\n"),
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            _ => {}
        }
    };
    let call = match call {
        Ok(call) => call,
        Err(error) => {
            let length = length.filter(|_| !error.close);
            return Ok(AgentOfflineReply { id: error.id, outcome: Err(error.failure), length });
        }
    };
    let link_timeout = link_timeout(&call, &state.borrow());
    let mut changes = state.clone();
    tokio::select! {
        () = sleep(link_timeout) => {}
        _ = changes.wait_for(|state| state.denial().is_some()) => {}
        () = hangup(&client.socket) => return Err(io::ErrorKind::BrokenPipe.into()),
    }
    Ok(AgentOfflineReply { outcome: state.borrow().answer(&call.request), id: call.id, length })
}

/// Returns how long `call` waits for a link to a member before the agent answers it locally.
fn link_timeout(call: &Call, state: &UplinkState) -> Duration {
    let timeout = call.timeout.unwrap_or(Duration::MAX);
    if matches!(&call.request, Request::Wait(condition) if *condition != Condition::Stopping) {
        return timeout;
    }
    (state.since + FAILOVER_TIME).duration_since(Instant::now()).min(timeout / 2)
}
