//! `distdbd recover`: continues a cluster from one node after the majority is lost permanently.
//!
//! The command queries the running members, and [`common::cluster::recovery`] decides whether it is
//! safe to proceed. The surviving node then gets a snapshot in which it is the only member. That
//! snapshot is a single file, so the recovery is atomic even if the machine crashes.

use std::fmt;
use std::io::ErrorKind::{AddrInUse, PermissionDenied};
use std::io::{self, Write};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::{ArgGroup, Parser};
use common::cluster::recovery::{LogSummary, Objection, Plan};
use common::cluster::survey::{Knowledge, Response, Survey};
use common::modes::raft::snapshot::Snapshot;
use common::node::Node;
use common::node::files::{RECORD, Storage};
use distdb_input::text::unquoted;
use distdb_protocol::modes::Mode;
use distdb_store::backup::REVISION_GAP;
use distdb_store::kv::revision_jump::{clock_reading, revision_after};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::args::DaemonArgs;
use crate::disk::integrity::twin_mark;
use crate::disk::keyring::Keyring;
use crate::disk::read_only::ReadOnlyDisk;
use crate::disk::{self, DataDir};
use crate::fault::FaultInjector;
use crate::peers::address::seen_from;
use crate::peers::member_survey::{InboundPeerTrust, MemberSurveyor, reacts};
use crate::peers::{self, PeerLinkClusterView};
use crate::process::DaemonError;
use crate::{directories, startup};

/// How long `distdbd recover` waits for a member to answer, or to dial this node. A running member
/// dials each disconnected member every second.
const SURVEY_STEP_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long a member that accepts connections may stay silent before it counts as frozen rather
/// than slow. This allows for a few syncs of a very slow disk.
const FROZEN_AFTER: Duration = Duration::from_secs(15);

/// Make one node the only member after losing the majority. Stop the daemons first, and give this
/// command the node's usual flags
#[derive(Debug, Parser)]
#[command(name = "distdbd recover", bin_name = "distdbd recover", max_term_width = 100)]
#[command(group = ArgGroup::new("step").args(["plan", "apply"]).required(true))]
#[command(after_help = "'distdbctl help recover' has the steps.")]
pub(crate) struct RecoverArgs {
    /// Print this node's log summary. With the summaries of the others, print the plan. Changes
    /// nothing
    #[arg(long)]
    plan: bool,
    /// Make this node the only member
    #[arg(long)]
    apply: bool,
    /// Skip the safety checks: apply even if a majority may be left, a member may still run, or
    /// another node has a newer log
    #[arg(long, conflicts_with = "plan")]
    force: bool,
    /// The log summaries that --plan has printed on the other remaining machines
    #[arg(value_name = "SUMMARY", value_parser = |word: &str| unquoted(word).parse::<LogSummary>())]
    summaries: Vec<LogSummary>,
    #[command(flatten)]
    pub(crate) args: DaemonArgs,
}

impl RecoverArgs {
    pub(crate) fn run(&self) -> Result<(), DaemonError> {
        let Self { args, .. } = self;
        let path = directories::data_dir(args).map_err(DaemonError::Configuration)?;
        if !path.join(RECORD).exists() {
            let message = anyhow!("{} has no data; use the node's usual flags", path.display());
            return Err(DaemonError::Configuration(message));
        }
        let disk = ReadOnlyDisk(DataDir::open(path.clone(), true, args.moved)?);
        let is_twin = twin_mark::exists(&path);
        if is_twin && !args.moved {
            return Err(DaemonError::Configuration(anyhow!(
                "{}. Its log may lack acknowledged writes. To use it anyway, make sure that the \
                 other never runs again, and add --moved",
                twin_mark::CAUSE
            )));
        }
        let opened = Storage::scan(disk, &args.node, args.segment_size);
        let (storage, found, _) =
            opened.map_err(|error| disk::failure(&path, &args.node, error))?;
        let known = found.identity.as_ref().map(|identity| &identity.broadcast);
        let record = known.and_then(|known| known.members.named(&known.name)).cloned();
        let record =
            record.context("this node has never run").map_err(DaemonError::Configuration)?;
        let keyring = Keyring::open(&path, Some(record.keys))?;
        let node = startup::core(
            args,
            found,
            &storage,
            &keyring,
            u64::MAX,
            (record.address, Default::default()),
        )?;
        let summary = self.own_summary(&node).map_err(DaemonError::Configuration)?;
        let surveyor = MemberSurveyor {
            ours: PeerLinkClusterView::of(&node, &keyring.used),
            faults: FaultInjector::new(false),
            step_timeout: SURVEY_STEP_TIMEOUT,
        };
        let mut own = node.knowledge();
        let history = node.configuration_history();
        let mut survey = self.survey(&surveyor, &own)?;
        let (snapshot, is_by_clock) = self.survivor_snapshot(node, &survey);
        // Check whether any prefix is in causal mode, using the snapshot that the recovery will
        // write. Replication modes are set by Raft log entries. The snapshot reflects the whole
        // log, whereas the node may not have applied its last entries.
        own.lacks_causal_mode = !snapshot.state.modes.has(Mode::Causal);
        let mut plan = Plan::new(&own, Some(&history), &survey, &self.summaries);
        if let Some(objection @ Objection::Unresponsive(_)) = plan.objection()
            && self.is_stopped_by(objection)
        {
            give_up_frozen_members(&mut survey, &surveyor.ours.hello.address)?;
            plan = Plan::new(&own, Some(&history), &survey, &self.summaries);
        }
        if self.plan {
            self.print(&summary, &plan);
        }
        if let Some(objection) = plan.objection().filter(|objection| self.is_stopped_by(objection))
        {
            return Err(DaemonError::Unwise(objection.clone().into()));
        }
        if self.apply {
            let owner = storage.owner().expect("it has a record");
            disk::snapshot_file::write(&path, owner, &snapshot, true)
                .map_err(DaemonError::of_write)?;
            if is_twin {
                twin_mark::clear(&path)?;
            }
            let revision = snapshot.state.revision;
            let next = self.step_after_apply(&plan);
            print_line(&format!(
                "{} is now the only member, at revision {revision}. {next}",
                args.node
            ));
            print_to_stderr(&format!("causal writes lost: {}", plan.causal_losses(&args.node)));
            if !is_by_clock {
                print_to_stderr(&format!("warning: {}", startup::WRONG_CLOCK));
            }
        }
        Ok(())
    }

    fn step_after_apply(&self, plan: &Plan) -> String {
        if matches!(plan.objection(), Some(Objection::Removed(_))) {
            return "The cluster that has removed it still runs, so start it only with --listen \
                    127.0.0.2:0 and no --join: it would stop the members that reach it"
                .to_owned();
        }
        format!(
            "Start it as usual. Make sure that these stay off, or move their data directories aside \
             and let them join with new tokens: {}",
            plan.left_behind(&self.args.node)
        )
    }

    /// Builds the snapshot for `distdbd recover`, in which this node is the only member. The `bool`
    /// is true if the new revision was derived from the wall clock, as intended. It is false if the
    /// clock was wrong or behind the data.
    fn survivor_snapshot(&self, node: Node, survey: &Survey) -> (Snapshot, bool) {
        let above = self.args.revision_above.unwrap_or(0);
        let reached = node.raft_mode().map_or(0, |mode| mode.state().revision).max(above);
        let unix_us =
            if self.apply { startup::unix_us_after_pause(reached) } else { startup::unix_us() };
        let mut snapshot = node.into_survivor_at(survey, unix_us).expect("it is a member");
        let state = &mut snapshot.state;
        if let Some(above) = self.args.revision_above {
            state.revision = state.revision.max(revision_after(above, REVISION_GAP, unix_us));
            state.history.compact(state.revision);
        }
        let is_by_clock = clock_reading(state.revision, unix_us) == Some(state.revision);
        (snapshot, is_by_clock)
    }

    fn print(&self, summary: &LogSummary, plan: &Plan) {
        if !self.summaries.is_empty() {
            return print_line(plan);
        }
        print_line(summary);
        if !plan.objection().is_some_and(|objection| self.is_stopped_by(objection)) {
            print_to_stderr(&format!("If no other node is left:\n{plan}"));
        }
    }

    /// Returns how far this node's Raft log goes, for comparison with the other survivors. Fails if
    /// this node is not a Raft member, or if a log summary on the command line belongs to another
    /// cluster.
    fn own_summary(&self, node: &Node) -> anyhow::Result<LogSummary> {
        let name = self.args.node.clone();
        let (Some(raft), Some(cluster)) = (node.raft(), node.cluster()) else {
            bail!("this cluster was created in broadcast mode, and needs no majority");
        };
        ensure!(raft.is_member(), "{name} is not a member, or has not received the log yet");
        let own = LogSummary { name, last: raft.log().last(), cluster };
        if let Some(other) = self.summaries.iter().find(|summary| summary.cluster != cluster) {
            bail!("{other} belongs to another cluster; this node's log summary is {own}");
        }
        Ok(own)
    }

    /// Whether `distdbd recover` must fail because of `objection`, a reason not to recover from
    /// this node. The operator runs the command in three steps:
    ///
    /// 1. `--plan` alone, on each remaining node. This fails only on objections that later steps
    ///    can't resolve, such as a majority that is still there.
    /// 2. `--plan` with the log summaries from step 1, on any node. To show what `--force` would
    ///    do, this tolerates three objections: another node should be recovered instead, a member
    ///    does not respond, or this node can't listen on its port.
    /// 3. `--apply`. This fails on every objection, unless `--force` is given.
    fn is_stopped_by(&self, objection: &Objection) -> bool {
        if self.apply {
            !self.force
        } else if self.summaries.is_empty() {
            objection.is_majority_left() || matches!(objection, Objection::Outdated { .. })
        } else {
            !matches!(
                objection,
                Objection::OtherSurvivor { .. }
                    | Objection::Unresponsive(_)
                    | Objection::NotListening(_)
            )
        }
    }

    fn survey(&self, surveyor: &MemberSurveyor, own: &Knowledge) -> Result<Survey, DaemonError> {
        let runtime = runtime()?;
        let survey = runtime.block_on(async {
            let first_surveyor = surveyor.clone();
            let first = Survey::new(own);
            let first = tokio::spawn(async move { first_surveyor.complete(first).await });
            let callers = self.listen_for_members(surveyor).await;
            let first =
                first.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
            if callers.as_ref().is_ok_and(Vec::is_empty) && !first.has_hearsay(own) {
                return first;
            }
            let mut second = Survey::new(own);
            let mut strangers = Vec::new();
            let mut left_behind = Vec::new();
            let callers = callers.map_err(|error| second.set_listen_error(format!("{error:#}")));
            for caller in callers.unwrap_or_default() {
                match caller {
                    InboundPeerTrust::Trusted(member) => second.add_caller(member),
                    InboundPeerTrust::Stranger(stranger) => strangers.push(stranger),
                    InboundPeerTrust::LeftBehind(stranger) => left_behind.push(stranger),
                }
            }
            second.set_strangers(strangers);
            second.set_left_behind(left_behind);
            surveyor.complete(second).await
        });
        // Do not wait for a DNS look-up that hangs.
        runtime.shutdown_background();
        Ok(survey)
    }

    /// Listens on the stopped daemon's peer port, and returns the nodes that connect. This is the
    /// only way to find members that have joined or moved since the daemon stopped.
    ///
    /// Fails if the port is in use, or permission to bind it is denied. Other errors only cause a
    /// warning, because the disk may now be in another machine that lacks the old address.
    async fn listen_for_members(
        &self,
        surveyor: &MemberSurveyor,
    ) -> anyhow::Result<Vec<InboundPeerTrust>> {
        let listen = &self.args.listen;
        let known = &surveyor.ours.hello.address;
        let address = if listen.is_empty() || listen.ends_with(":0") { known } else { listen };
        let began = Instant::now();
        match peers::address::bind(address).await {
            Ok(listener) => {
                // Members resolve this node's host name before each attempt to connect, so a slow
                // name server makes them dial less often. `bind` has just resolved the same name.
                // Add the time that it took to the listening time.
                let step_timeout = surveyor.step_timeout + began.elapsed();
                Ok(MemberSurveyor { step_timeout, ..surveyor.clone() }.listen(listener).await)
            }
            Err(error) if matches!(error.kind(), AddrInUse | PermissionDenied) => {
                bail!("can't listen on {address}: {}", error.kind())
            }
            Err(error) => {
                print_to_stderr(&format!(
                    "can't listen on {address}: {error}. Members that this node does not know may \
                     go unnoticed; pass its usual --listen"
                ));
                Ok(Vec::new())
            }
        }
    }
}

/// Decides whether the members that accept connections, but don't answer, are frozen or just slow.
/// Waits up to [`FROZEN_AFTER`] for a sign of life from any of them. If none comes, marks them all
/// as lost in `survey`.
fn give_up_frozen_members(survey: &mut Survey, own_address: &str) -> Result<(), DaemonError> {
    let silent: Vec<_> = survey.responding(Response::Unresponsive).cloned().collect();
    let names = silent.iter().map(|member| member.name.as_str());
    let seconds = FROZEN_AFTER.as_secs();
    let names = names.collect::<Vec<_>>().join(", ");
    print_to_stderr(&format!(
        "waiting up to {seconds} s for daemons that accept connections, but don't answer: {names}"
    ));
    let runtime = runtime()?;
    let is_any_alive = runtime.block_on(async {
        let addresses = silent.iter().map(|member| seen_from(own_address, &member.address));
        let mut probes: JoinSet<_> =
            addresses.map(|address| async move { reacts(&address, FROZEN_AFTER).await }).collect();
        while let Some(reacted) = probes.join_next().await {
            if reacted.unwrap_or(true) {
                return true;
            }
        }
        false
    });
    runtime.shutdown_background();
    if !is_any_alive {
        print_to_stderr(&format!(
            "these daemons are frozen and are treated as lost; kill them before they resume: \
             {names}"
        ));
        for member in &silent {
            survey.give_up(member.id);
        }
    }
    Ok(())
}

fn runtime() -> Result<Runtime, DaemonError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("can't start the runtime").map_err(DaemonError::Broken)
}

fn print_line(text: &impl fmt::Display) {
    // Ignore a closed stdout: the exit code still reports the outcome.
    let _ = writeln!(io::stdout(), "{text}");
}

fn print_to_stderr(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}
