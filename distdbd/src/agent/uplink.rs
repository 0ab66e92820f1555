//! Keeps the agent linked to one member.
//!
//! The agent leaves a silent member without waiting for a replacement. It leaves a member that is
//! out of date or full only after finding a better one. So neither an election nor a lost majority
//! breaks a client's connection.
//!
//! With the default election timeout, the agent moves:
//!
//! - at once, if its member stops, crashes or is removed;
//! - after 2.5 s of silence: one heartbeat interval, plus 1.5 times its `--election-timeout`;
//! - after about a second, if its member has no leader, lags or is stalled, and another is ready.
//!   Otherwise it stays, so that stale reads and the other modes keep working. A member that has
//!   lost its leader, but reaches a majority, first waits two election timeouts for a new one;
//! - after about two seconds, if its member has no connection left for its role, and another can
//!   take all its clients.

use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use common::cluster::joining::Refusal;
use common::cluster::members::Member;
use distdb_store::kv::agents::AgentSharedSecret;
use rand::seq::SliceRandom;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until};

use crate::agent::handshake::{AgentCredentials, AgentWelcome, NO_TOKEN, StoredAgentEnrolment};
use crate::agent::link_state::{ClientAwaitingUplink, UplinkState};
use crate::agent::member_search::{AgentToMemberLink, UplinkErrorsByAddress, search};
use crate::agent::tunnel::{BEAT_INTERVAL, TunnelControl};
use crate::agent::turned_away::REMINDER_PAUSE;
use crate::disk::agent_dir::AgentDir;
use crate::process::DaemonError;

/// The bounds of an agent's pause between attempts to find a member to connect to. The pause grows
/// during an outage, so that the retries of all agents don't overload the members.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The longest pause between an agent's searches for a better member, while its current one is out
/// of date or full.
///
/// If the cluster has no leader, all agents search at once. With a short pause, their handshakes
/// would slow down the voters' attempts to reconnect.
const LINKED_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The pause before trying again to save the enrolment after a disk error.
const SAVE_RETRY_PAUSE: Duration = Duration::from_secs(30);

/// An extra wait before a member counts as silent. If this process was paused or starved of CPU,
/// its timer may fire before it has read the bytes that have already arrived.
const SILENCE_GRACE_TIME: Duration = Duration::from_millis(50);

/// The maximum number of new clients that are queued for the task that runs the link.
const CLIENTS_MAX: usize = 64;

pub(super) struct AgentUplink {
    credentials: AgentCredentials,
    /// The addresses given with `--join`, including those in the token.
    seeds: Vec<String>,
    election_timeout: Duration,
    state: watch::Sender<UplinkState>,
    /// Passes the latest enrolment to the task that writes it to the disk.
    enrolment_to_save: watch::Sender<Option<StoredAgentEnrolment>>,
}

impl AgentUplink {
    pub(super) fn new(
        credentials: AgentCredentials,
        seeds: Vec<String>,
        directory: AgentDir,
        election_timeout: Duration,
    ) -> (Self, watch::Receiver<UplinkState>) {
        let (state, states) = watch::channel(UplinkState::new(&credentials));
        let (enrolment_to_save, changes) = watch::channel(None);
        tokio::spawn(save(Arc::new(directory), changes));
        (Self { credentials, seeds, election_timeout, state, enrolment_to_save }, states)
    }

    /// Keeps the agent connected to a member, normally forever. It returns an error only if the
    /// cluster refuses a new agent permanently, or if a new token contradicts the enrolment.
    pub(super) async fn run(mut self) -> DaemonError {
        let mut found = search(self.credentials.clone(), self.addresses(None)).await;
        loop {
            let refusals = match found {
                Ok(link) => match self.credentials.token_conflict(&link.welcome) {
                    None => {
                        found = self.use_link(link).await;
                        continue;
                    }
                    Some(conflict) if link.welcome.is_fresh => {
                        return DaemonError::Configuration(anyhow!(conflict));
                    }
                    // This member may have missed a revocation, or be left over from a restore.
                    Some(conflict) => [(link.address, Refusal::for_now(conflict))].into(),
                },
                Err(refusals) => refusals,
            };
            self.report_refusals(refusals);
            let state = self.state.borrow().clone();
            let pause = match state.denial() {
                Some(reason) if self.credentials.enrolled.is_none() => {
                    return DaemonError::Configuration(anyhow!("can't enrol: {reason}"));
                }
                Some(_) => {
                    found = Ok(self.remind_members().await);
                    continue;
                }
                None => (state.since.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX),
            };
            sleep(jittered(pause)).await;
            found = search(self.credentials.clone(), self.addresses(None)).await;
        }
    }

    /// Keeps contacting all members after the cluster has refused this agent permanently. This
    /// makes `distdbctl explain` list the agent on each member.
    ///
    /// Returns a link once a new token has enrolled the agent again. A member that has not learned
    /// of the revocation yet may still accept the old enrolment. Such a link is dropped.
    async fn remind_members(&mut self) -> AgentToMemberLink {
        let known = self.credentials.enrolled.clone().expect("a new agent exits instead");
        let refused = (known.cluster, known.index);
        self.update_enrolment(Some(StoredAgentEnrolment { is_refused: true, ..known }));
        loop {
            for address in self.addresses(None) {
                if let Ok((tunnel, welcome)) = self.credentials.apply(&address).await
                    && (welcome.cluster != refused.0 || welcome.index > refused.1)
                {
                    return AgentToMemberLink { tunnel, welcome, address };
                }
            }
            sleep(jittered(REMINDER_PAUSE)).await;
        }
    }

    /// Returns the addresses to try, without `except`. They are shuffled, to spread the agents over
    /// the members. Seeds come after the known members, because they may be long gone.
    fn addresses(&self, except: Option<&str>) -> Vec<String> {
        let members =
            self.credentials.enrolled.iter().flat_map(|enrolment| enrolment.members.iter());
        let mut all: Vec<_> = members.map(|member| member.address.clone()).collect();
        let mut seeds: Vec<_> =
            self.seeds.iter().filter(|seed| !all.contains(seed)).cloned().collect();
        all.shuffle(&mut rand::rng());
        seeds.shuffle(&mut rand::rng());
        all.into_iter().chain(seeds).filter(|address| Some(address.as_str()) != except).collect()
    }

    fn report_refusals(&self, refusals: UplinkErrorsByAddress) {
        let before = self.state.borrow().summary();
        self.state.send_modify(|state| state.on_unlinked(refusals));
        let summary = self.state.borrow().summary();
        if summary != before {
            tracing::warn!("{summary}");
        }
    }

    /// Relays clients over `link` until it fails or the agent leaves that member. Returns a new
    /// link to a member, or the error for each address if none could be made.
    async fn use_link(
        &mut self,
        link: AgentToMemberLink,
    ) -> Result<AgentToMemberLink, UplinkErrorsByAddress> {
        let member = link.welcome.member.clone();
        let address = link.address.clone();
        tracing::info!(%member, address, role = %link.welcome.role, "connected to a member");
        self.on_welcome(&link.welcome);
        let earliest = Instant::now() + PAUSE_MIN;
        match self.relay(link).await {
            Ok(found) => return found,
            Err(error) => tracing::warn!(%member, %error, "lost the link to a member"),
        }
        self.state.send_modify(|state| state.on_unlinked(UplinkErrorsByAddress::new()));
        sleep_until(earliest).await;
        let mut addresses = self.addresses(Some(&address));
        addresses.push(address);
        search(self.credentials.clone(), addresses).await
    }

    /// Relays the agent's clients over `link`. While the member is out of date or full, this also
    /// searches for a better one. Returns:
    ///
    /// - `Ok(Ok(_))` with the link to a better member;
    /// - `Ok(Err(_))` if a member has refused this agent permanently;
    /// - `Err(_)` if `link` has broken.
    async fn relay(
        &mut self,
        link: AgentToMemberLink,
    ) -> std::io::Result<Result<AgentToMemberLink, UplinkErrorsByAddress>> {
        let AgentToMemberLink { mut tunnel, welcome, address } = link;
        let (sender, mut clients) = mpsc::channel(CLIENTS_MAX);
        self.state.send_modify(|state| state.on_linked(&welcome, sender));
        let silence_max = BEAT_INTERVAL + self.election_timeout * 3 / 2;
        let mut stream = 0;
        let mut searches = JoinSet::new();
        let mut pause = self.election_timeout;
        loop {
            let heard_at = tunnel.heard_at();
            let silence = async {
                sleep_until(heard_at + silence_max).await;
                sleep(SILENCE_GRACE_TIME).await;
            };
            tokio::select! {
                biased;
                Some(client) = clients.recv() => {
                    let ClientAwaitingUplink { socket, uid, user, unsent, permit } = client;
                    stream += 1;
                    tunnel.send_control(if welcome.takes_users {
                        TunnelControl::OpenAs { stream, uid, user }
                    } else {
                        TunnelControl::Open { stream, uid }
                    });
                    tunnel.attach(stream, socket, unsent, permit);
                }
                Some(Ok(found)) = searches.join_next() => if should_leave_member(&found) {
                    return Ok(found);
                },
                control = tunnel.next() => match control? {
                    TunnelControl::Beat { is_fresh: true } => {
                        searches = JoinSet::new();
                        pause = self.election_timeout;
                    }
                    TunnelControl::Beat { is_fresh: false } if searches.is_empty() => {
                        let clients = Some(tunnel.clients());
                        let credentials = AgentCredentials { clients, ..self.credentials.clone() };
                        let search = search(credentials, self.addresses(Some(&address)));
                        let paused = sleep(jittered(pause));
                        searches.spawn(async {
                            paused.await;
                            search.await
                        });
                        pause = LINKED_PAUSE_MAX.min(pause * 5 / 4);
                    }
                    TunnelControl::Roster(members, secret) => {
                        self.on_roster(members, secret);
                        tunnel.send_control(TunnelControl::Received(secret));
                    }
                    TunnelControl::Beat { .. }
                    | TunnelControl::Open { .. }
                    | TunnelControl::OpenAs { .. }
                    | TunnelControl::Received(_) => {}
                },
                () = silence => if tunnel.heard_at() == heard_at {
                    return Err(std::io::Error::other("it is silent"));
                },
            }
        }
    }

    fn on_welcome(&mut self, welcome: &AgentWelcome) {
        let &AgentWelcome { cluster, index, secret, .. } = welcome;
        let AgentCredentials { name, token, enrolled, .. } = self.credentials.clone();
        let presented = token.as_ref().map_or(NO_TOKEN, |token| token.invitation);
        let invitation =
            token.filter(|token| token.cluster == cluster).map(|token| token.invitation);
        let enrolled =
            match enrolled.filter(|known| (known.cluster, known.index) == (cluster, index)) {
                None => StoredAgentEnrolment {
                    name,
                    cluster,
                    index,
                    invitation,
                    secret,
                    members: Arc::default(),
                    is_refused: false,
                    accepted: Some(presented),
                },
                Some(known) if known.accepted.is_none() || welcome.token_role.is_some() => {
                    StoredAgentEnrolment { accepted: Some(presented), ..known }
                }
                Some(known) => known,
            };
        self.update_enrolment(Some(enrolled));
    }

    /// Stores the member list and the shared secret that an up-to-date member has sent.
    ///
    /// Only an enrolled agent receives these, so this also marks the agent's `--join` token as
    /// used. If the token stayed unused, the agent could enrol with it again after being revoked.
    fn on_roster(&mut self, members: Arc<[Member]>, secret: AgentSharedSecret) {
        let Some(known) = self.credentials.enrolled.clone() else { return };
        let token = self.credentials.token.as_ref().filter(|token| token.cluster == known.cluster);
        let invitation = token.map(|token| token.invitation).or(known.invitation);
        self.update_enrolment(Some(StoredAgentEnrolment { invitation, members, secret, ..known }));
    }

    fn update_enrolment(&mut self, enrolled: Option<StoredAgentEnrolment>) {
        if self.credentials.enrolled != enrolled {
            self.credentials.enrolled.clone_from(&enrolled);
            self.enrolment_to_save.send_replace(enrolled);
        }
    }
}

fn should_leave_member(found: &Result<AgentToMemberLink, UplinkErrorsByAddress>) -> bool {
    match found {
        Ok(link) => link.welcome.is_fresh,
        Err(refusals) => refusals.values().any(|refusal| refusal.is_final),
    }
}

fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.5..1.0))
}

/// Saves each change of the enrolment in the background, and retries after errors. So no client
/// waits for the agent's disk, and a full disk does not stop the agent.
async fn save(
    directory: Arc<AgentDir>,
    mut changes: watch::Receiver<Option<StoredAgentEnrolment>>,
) {
    while changes.changed().await.is_ok() {
        let directory = Arc::clone(&directory);
        let enrolled = changes.borrow_and_update().clone();
        if let Ok(Err(error)) = spawn_blocking(move || directory.save(&enrolled)).await {
            tracing::error!("{error:#}; after a restart, this agent may not find the members");
            sleep(SAVE_RETRY_PAUSE).await;
            changes.mark_changed();
        }
    }
}
