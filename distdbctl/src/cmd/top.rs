//! `top`: a live view of the cluster. The local node fetches each member's report, and rates are
//! computed from two successive reports.

mod layout;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args as ClapArgs;
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::admin::Inspect;
use distdb_protocol::ops::cluster::Fact;
use distdb_protocol::ops::metrics::Activity;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::{Members, PeerState, Status};
use nix::sys::termios::{
    LocalFlags, SetArg, SpecialCharacterIndices, Termios, tcgetattr, tcsetattr,
};
use serde::Deserialize;

use crate::connect::client::{CliNodeClient, decode};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::GlobalFlags;
use crate::flags::arguments::duration;
use crate::output::answer::{CommandOutput, TextOutput};
use crate::output::escape::visible;
use crate::output::{self, CliOutputStreams};
use crate::process::signals::{ProcessTermination, UnixSignalReader};
use crate::process::waiting;

#[derive(Debug, ClapArgs)]
pub(crate) struct TopArgs {
    /// The time between two updates
    #[arg(short = 'd', long, value_name = "DURATION", default_value = "1s", value_parser = duration)]
    pub(crate) interval: Duration,
}

/// How often the screen is redrawn, if its contents have changed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// If an update of `top` is late by more than this, the status line warns that the screen is
/// outdated.
const LATE: Duration = Duration::from_secs(2);

/// The shortest time between two updates of `top`. Each update costs every member a connection
/// handshake.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

pub(crate) fn top(
    globals: &GlobalFlags,
    top: &TopArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let client = CliNodeClient::of_any(globals)?;
    let mut source = NodeReportFetcher { client, others: BTreeMap::new(), before: BTreeMap::new() };
    let first = source.fetch()?;
    let interval = top.interval.max(INTERVAL_MIN);
    if !output.is_for_people() || output::is_dumb() {
        thread::sleep(interval);
        let cluster = source.fetch()?;
        let lines = layout::lines(&cluster, (output::terminal().width, 24));
        return output.answer(&CommandOutput::each(
            TextOutput::Plain(lines.join("\n")),
            layout::rows(&cluster),
        ));
    }
    // Fetch on another thread, so that the keyboard still works while a node hangs.
    let signals = UnixSignalReader::catch()?;
    let (sender, updates) = mpsc::sync_channel(0);
    thread::spawn(move || {
        thread::sleep(interval);
        while sender.send(source.fetch()).is_ok() {
            thread::sleep(interval);
        }
    });
    live(first, &updates, interval, signals, output).map(ProcessTermination::reach)
}

fn live(
    mut cluster: ClusterSample,
    updates: &Receiver<Result<ClusterSample, CliError>>,
    interval: Duration,
    signals: &UnixSignalReader,
    output: &mut CliOutputStreams,
) -> Result<ProcessTermination, CliError> {
    let screen = AlternateScreen::enter();
    let stdin = io::stdin();
    let keyboard = screen.before.is_some().then(|| stdin.as_fd());
    let mut first = 0;
    let mut is_paused = false;
    let mut drawn = String::new();
    let mut updated_at = Instant::now();
    let mut trouble = None;
    loop {
        match updates.try_recv() {
            Ok(Ok(new)) if !is_paused => {
                cluster = new;
                updated_at = Instant::now();
                trouble = None;
            }
            Ok(Err(error)) => trouble = Some(error.message),
            Ok(Ok(_)) | Err(_) => {}
        }
        let age = updated_at.elapsed();
        let last = match trouble.as_deref().or((age > interval + LATE).then_some("waiting")) {
            _ if is_paused => "paused   q quit   p go on".to_owned(),
            Some(why) => format!("NOT CURRENT for {} s: {why}", age.as_secs()),
            None => "q quit   p pause   j k scroll".to_owned(),
        };
        let frame = frame(&cluster, &mut first, &last);
        if frame != drawn {
            output.styled(&frame).and_then(|()| output.flush())?;
            drawn = frame;
        }
        waiting::until_readable_by(
            keyboard.into_iter().chain([signals.as_fd()]),
            Some(Instant::now() + POLL_INTERVAL),
        );
        if let Some(signal) = signals.ending() {
            return Ok(ProcessTermination::By(signal));
        }
        let mut keys = [0; 64];
        // Read the keys that the user has pressed. On a closed terminal, `read` returns 0 as if no
        // key was pressed, so call `tcgetattr` first, which fails in that case.
        let read = keyboard.map_or(Ok(0), |terminal| {
            tcgetattr(terminal).and(nix::unistd::read(terminal, &mut keys))
        });
        let Ok(read) = read else { return Ok(ProcessTermination::With(CliExitCode::DONE)) };
        // The escape sequences of the up and down arrow keys end with A and B.
        for key in &keys[..read] {
            match key {
                b'q' | b'Q' | 0x03 | 0x04 => {
                    return Ok(ProcessTermination::With(CliExitCode::DONE));
                }
                b'p' | b' ' => is_paused = !is_paused,
                b'j' | b'B' => first += 1,
                b'k' | b'A' => first = first.saturating_sub(1),
                _ => {}
            }
        }
    }
}

/// Renders one screen of `top`. `first` is the scroll position, as a line number, and `last` is the
/// text of the status line at the bottom. The output overwrites each line in place, because
/// clearing the screen would flicker.
fn frame(cluster: &ClusterSample, first: &mut usize, last: &str) -> String {
    let size = terminal_size::terminal_size().map(|(width, height)| (width.0, height.0));
    let (width, height) = size.map_or((80, 24), |(width, height)| (width.into(), height.into()));
    let lines = layout::lines(cluster, (width, height));
    let rows_max = height.saturating_sub(1);
    *first = lines.len().saturating_sub(rows_max).min(*first);
    let shown =
        lines[*first..].iter().map(String::as_str).chain(std::iter::repeat("")).take(rows_max);
    let drawn = |line: &str| erased(&layout::cut(&visible(line.as_bytes()), width), width);
    let shown: Vec<_> = shown.chain([last]).map(drawn).collect();
    format!("\x1b[H{}", shown.join("\r\n"))
}

/// Appends the escape sequence that erases the rest of the screen's line. A line that fills the
/// width gets none, because the sequence would erase its last character.
fn erased(line: &str, width: usize) -> String {
    format!("{line}{}", if textwrap::core::display_width(line) < width { "\x1b[K" } else { "" })
}

/// Puts the terminal into full-screen mode until dropped: the alternate screen, no line wrapping,
/// no cursor, and unbuffered keys.
struct AlternateScreen {
    before: Option<Termios>,
}

impl AlternateScreen {
    fn enter() -> Self {
        let before = tcgetattr(io::stdin()).ok();
        if let Some(mut raw) = before.clone() {
            raw.local_flags.remove(LocalFlags::ICANON | LocalFlags::ECHO | LocalFlags::ISIG);
            // Make reads return at once, even if no key was pressed.
            raw.control_chars[SpecialCharacterIndices::VMIN as usize] = 0;
            raw.control_chars[SpecialCharacterIndices::VTIME as usize] = 0;
            let _ = tcsetattr(io::stdin(), SetArg::TCSANOW, &raw);
        }
        let _ = io::stdout().write_all(b"\x1b[?1049h\x1b[?7l\x1b[?25l");
        Self { before }
    }
}

impl Drop for AlternateScreen {
    fn drop(&mut self) {
        let _ = io::stdout()
            .write_all(b"\x1b[?25h\x1b[?7h\x1b[?1049l")
            .and_then(|()| io::stdout().flush());
        let _ = self.before.as_ref().map(|before| tcsetattr(io::stdin(), SetArg::TCSANOW, before));
    }
}

/// The parts of a node's `inspect` report that `top` uses.
#[derive(Debug, Clone, Deserialize)]
struct TopNodeReport {
    status: Status,
    members: Members,
    activity: Activity,
    news: Vec<serde_json::Value>,
    /// The node's warnings about slow disks and slow network links.
    #[serde(default)]
    findings: Vec<Fact>,
}

#[derive(Deserialize)]
struct InspectReply {
    report: TopNodeReport,
}

/// The reports of all members from one update of `top`.
struct ClusterSample {
    /// The `inspect` report of the node that `distdbctl top` is connected to.
    own: TopNodeReport,
    /// The `inspect` report of each member that answered in this refresh of `top`. Request rates
    /// are computed by comparing them with `before`, the reports of the previous refresh.
    reports: BTreeMap<NodeName, TopNodeReport>,
    before: BTreeMap<NodeName, TopNodeReport>,
}

/// Fetches the reports of all members through the local node.
struct NodeReportFetcher {
    client: CliNodeClient,
    /// One client for each other member, so that `top` can query all members concurrently. Every
    /// client connects to the local node, which forwards the query.
    others: BTreeMap<NodeName, CliNodeClient>,
    before: BTreeMap<NodeName, TopNodeReport>,
}

impl NodeReportFetcher {
    fn fetch(&mut self) -> Result<ClusterSample, CliError> {
        let inspect = |member| Request::Inspect(Inspect { member, keys: true, activity: true });
        let mut known = std::mem::take(&mut self.others);
        let own = self.client.call::<InspectReply>(&inspect(None))?.report;
        let deadline = self.client.deadline();
        for peer in own.status.peers.iter().filter(|peer| peer.state != PeerState::Down) {
            let mut client = known.remove(&peer.name).unwrap_or_else(|| self.client.another());
            if client.send(&Call::new(inspect(Some(peer.name.to_string()))), deadline).is_ok() {
                self.others.insert(peer.name.clone(), client);
            }
        }
        let mut reports = BTreeMap::from([(own.status.node.clone(), own.clone())]);
        for (name, client) in &mut self.others {
            let answer = client.receive(deadline).and_then(|line| decode::result(&line));
            reports.extend(answer.map(|InspectReply { report }| (name.clone(), report)));
        }
        let before = std::mem::replace(&mut self.before, reports.clone());
        Ok(ClusterSample { own, reports, before })
    }
}
