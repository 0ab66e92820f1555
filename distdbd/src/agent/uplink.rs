//! Keeps the agent linked to one member.
//!
//! It leaves a silent member at once. It leaves one that is not fresh, or is full, only for a better
//! one, so an election or a lost majority breaks no connection.
//!
//! With the default election timeout, the agent moves:
//!
//! - at once, if its member stops, crashes or is removed;
//! - after 2.5 s of silence: one beat, plus 1.5 times the agent's `--election-timeout`;
//! - after about a second, if its member has no leader, lags or is stalled, and another is ready.
//!   Otherwise it stays, so that stale reads and the other modes keep working. A member that has
//!   lost its leader, but reaches a majority, first waits two election timeouts for a new one;
//! - after about two seconds, if its member has no connection left for its role, and another can
//!   take all its clients.

use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use common::cluster::members::Member;
use common::kv::agents::AgentSharedSecret;
use rand::seq::SliceRandom;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until};

use crate::agent::handshake::{AgentCredentials, AgentWelcome, StoredAgentEnrolment};
use crate::agent::link_state::{ClientAwaitingUplink, UplinkState};
use crate::agent::member_search::{AgentToMemberLink, UplinkErrorsByAddress, search};
use crate::agent::tunnel::{BEAT_INTERVAL, TunnelControl};
use crate::agent::turned_away::REMINDER_PAUSE;
use crate::disk::agent_dir::AgentDir;
use crate::process::DaemonError;

/// The pause between searches grows with the outage, since a whole fleet searches together.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The longest pause while no member has a leader. Returning voters need the handshakes more.
const LINKED_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The pause after a failure of the disk.
const SAVE_PAUSE: Duration = Duration::from_secs(30);

/// A process that was paused, or had no CPU, may see its timer before the bytes that have arrived.
const SECOND_LOOK_PAUSE: Duration = Duration::from_millis(50);

/// The most new clients that wait for the link's task.
const CLIENTS_MAX: usize = 64;

pub(super) struct AgentUplink {
    applicant: AgentCredentials,
    /// The addresses of `--join` and its token.
    seeds: Vec<String>,
    election_timeout: Duration,
    state: watch::Sender<UplinkState>,
    /// What the directory should hold.
    unsaved: watch::Sender<Option<StoredAgentEnrolment>>,
}

impl AgentUplink {
    pub(super) fn new(
        applicant: AgentCredentials,
        seeds: Vec<String>,
        directory: AgentDir,
        election_timeout: Duration,
    ) -> (Self, watch::Receiver<UplinkState>) {
        let (state, states) = watch::channel(UplinkState::new(&applicant));
        let (unsaved, changes) = watch::channel(None);
        tokio::spawn(save(Arc::new(directory), changes));
        (Self { applicant, seeds, election_timeout, state, unsaved }, states)
    }

    /// Returns only if the token of a new agent is denied.
    pub(super) async fn run(mut self) -> DaemonError {
        let mut found = search(self.applicant.clone(), self.addresses(None)).await;
        loop {
            let refusals = match found {
                Ok(link) => {
                    found = self.follow(link).await;
                    continue;
                }
                Err(refusals) => refusals,
            };
            self.report(refusals);
            let state = self.state.borrow().clone();
            let pause = match state.denial() {
                Some(reason) if self.applicant.enrolled.is_none() => {
                    return DaemonError::Configuration(anyhow!("can't enrol: {reason}"));
                }
                Some(_) => {
                    found = Ok(self.remind_members().await);
                    continue;
                }
                None => (state.since.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX),
            };
            sleep(jittered(pause)).await;
            found = search(self.applicant.clone(), self.addresses(None)).await;
        }
    }

    /// Lets the `explain` of each member name this agent, until a token that it has not used enrols
    /// it. Any other welcome could only be from a member that has missed the revocation.
    async fn remind_members(&mut self) -> AgentToMemberLink {
        let known = self.applicant.enrolled.clone().expect("a new agent exits instead");
        let refused = (known.cluster, known.index);
        self.remember(Some(StoredAgentEnrolment { is_refused: true, ..known }));
        loop {
            for address in self.addresses(None) {
                if let Ok((tunnel, welcome)) = self.applicant.apply(&address).await
                    && (welcome.cluster != refused.0 || welcome.index > refused.1)
                {
                    return AgentToMemberLink { tunnel, welcome, address };
                }
            }
            sleep(jittered(REMINDER_PAUSE)).await;
        }
    }

    /// In random order, which spreads the agents. Seeds may be long gone, so they follow.
    fn addresses(&self, except: Option<&str>) -> Vec<String> {
        let members = self.applicant.enrolled.iter().flat_map(|it| it.members.iter());
        let mut all: Vec<_> = members.map(|member| member.address.clone()).collect();
        let mut seeds: Vec<_> = self.seeds.iter().filter(|it| !all.contains(it)).cloned().collect();
        all.shuffle(&mut rand::rng());
        seeds.shuffle(&mut rand::rng());
        all.into_iter().chain(seeds).filter(|it| Some(it.as_str()) != except).collect()
    }

    fn report(&self, refusals: UplinkErrorsByAddress) {
        let before = self.state.borrow().summary();
        self.state.send_modify(|state| state.on_unlinked(refusals));
        let summary = self.state.borrow().summary();
        if summary != before {
            tracing::warn!("{summary}");
        }
    }

    /// Uses a link until it ends. Returns the result of the search for the next one.
    async fn follow(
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
        search(self.applicant.clone(), addresses).await
    }

    /// Succeeds if another member is better, or knows that this agent is revoked.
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
                sleep(SECOND_LOOK_PAUSE).await;
            };
            tokio::select! {
                biased;
                Some(ClientAwaitingUplink { socket, uid, unsent, permit }) = clients.recv() => {
                    stream += 1;
                    tunnel.send_control(TunnelControl::Open { stream, uid });
                    tunnel.attach(stream, socket, unsent, permit);
                }
                Some(Ok(found)) = searches.join_next() => if is_reason_to_leave(&found) {
                    return Ok(found);
                },
                control = tunnel.next() => match control? {
                    TunnelControl::Beat { is_fresh: true } => {
                        searches = JoinSet::new();
                        pause = self.election_timeout;
                    }
                    TunnelControl::Beat { is_fresh: false } if searches.is_empty() => {
                        let clients = Some(tunnel.clients());
                        let applicant = AgentCredentials { clients, ..self.applicant.clone() };
                        let search = search(applicant, self.addresses(Some(&address)));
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
                    | TunnelControl::Received(_) => {}
                },
                () = silence => if tunnel.heard_at() == heard_at {
                    return Err(std::io::Error::other("it is silent"));
                },
            }
        }
    }

    fn on_welcome(&mut self, &AgentWelcome { cluster, index, secret, .. }: &AgentWelcome) {
        let AgentCredentials { name, token, enrolled, .. } = self.applicant.clone();
        let invitation = token.filter(|it| it.cluster == cluster).map(|it| it.invitation);
        let enrolled = match enrolled.filter(|it| (it.cluster, it.index) == (cluster, index)) {
            None => StoredAgentEnrolment {
                name,
                cluster,
                index,
                invitation,
                secret,
                members: Arc::default(),
                is_refused: false,
            },
            Some(known) => known,
        };
        self.remember(Some(enrolled));
    }

    /// A fresh member confirms the enrolment, so a new token could only undo a later revocation.
    fn on_roster(&mut self, members: Arc<[Member]>, secret: AgentSharedSecret) {
        let Some(known) = self.applicant.enrolled.clone() else { return };
        let token = self.applicant.token.as_ref().filter(|it| it.cluster == known.cluster);
        let invitation = token.map(|it| it.invitation).or(known.invitation);
        if invitation != known.invitation {
            tracing::warn!(
                "this agent is enrolled already, and will never use this token; to change its \
                 role, run distdbctl member revoke, and only then give it another token"
            );
        }
        self.remember(Some(StoredAgentEnrolment { invitation, members, secret, ..known }));
    }

    fn remember(&mut self, enrolled: Option<StoredAgentEnrolment>) {
        if self.applicant.enrolled != enrolled {
            self.applicant.enrolled.clone_from(&enrolled);
            self.unsaved.send_replace(enrolled);
        }
    }
}

fn is_reason_to_leave(found: &Result<AgentToMemberLink, UplinkErrorsByAddress>) -> bool {
    match found {
        Ok(link) => link.welcome.is_fresh,
        Err(refusals) => refusals.values().any(|it| it.is_final),
    }
}

fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.5..1.0))
}

/// No client waits for the agent's disk, and a full one stops nothing.
async fn save(
    directory: Arc<AgentDir>,
    mut changes: watch::Receiver<Option<StoredAgentEnrolment>>,
) {
    while changes.changed().await.is_ok() {
        let directory = Arc::clone(&directory);
        let enrolled = changes.borrow_and_update().clone();
        if let Ok(Err(error)) = spawn_blocking(move || directory.save(&enrolled)).await {
            tracing::error!("{error:#}; after a restart, this agent may not find the members");
            sleep(SAVE_PAUSE).await;
            changes.mark_changed();
        }
    }
}
