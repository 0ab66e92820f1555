//! `top`: the cluster, live. Our node fetches the report of each member; rates are the difference
//! between two of them.

mod page;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use common::identity::NodeName;
use common::ops::admin::Inspect;
use common::ops::metrics::Activity;
use common::ops::request::{Call, Request};
use common::ops::status::{Members, PeerState, Status};
use nix::sys::termios::{
    LocalFlags, SetArg, SpecialCharacterIndices, Termios, tcgetattr, tcsetattr,
};
use serde::Deserialize;

use crate::answer::{Said, Text};
use crate::args::Globals;
use crate::args::command::Top;
use crate::client::{Client, Deadline};
use crate::exit::Exit;
use crate::output::{self, Output};
use crate::problem::Problem;
use crate::signals::{End, Signals};
use crate::{decode, place, waiting};

/// How long a member's answer is waited for. No key is read meanwhile.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(700);

/// Each update costs each member a handshake.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

pub(super) fn top(globals: &Globals, top: &Top, output: &mut Output) -> Result<Exit, Problem> {
    // Any node shows the whole cluster.
    let socket = place::named_or_all(globals)?.into_iter().map(Into::into).collect();
    let mut cluster = Cluster::new(Client::lasting(&Globals { socket, ..globals.clone() })?)?;
    let interval = top.interval.max(INTERVAL_MIN);
    if output.is_for_people() && !output::is_dumb() {
        let signals = Signals::catch()?;
        return live(&mut cluster, interval, &signals, output).map(End::reach);
    }
    std::thread::sleep(interval);
    cluster.update(cluster.client.deadline())?;
    let lines = page::lines(&cluster, (output::terminal().width, 24));
    output.answer(&Said::each(Text::Plain(lines.join("\n")), page::rows(&cluster)))
}

fn live(
    cluster: &mut Cluster,
    interval: Duration,
    signals: &Signals,
    output: &mut Output,
) -> Result<End, Problem> {
    let (screen, stdin) = (Screen::enter(), io::stdin());
    let (mut next, mut first, mut is_paused, mut trouble) =
        (Instant::now() + interval, 0, false, None);
    loop {
        let size = terminal_size::terminal_size()
            .map_or((80, 24), |(it, height)| (it.0.into(), height.0.into()));
        let (lines, height) = (page::lines(cluster, size), size.1.saturating_sub(1));
        first = lines.len().saturating_sub(height).min(first);
        let help =
            if is_paused { "paused   q quit   p go on" } else { "q quit   p pause   j k scroll" };
        let shown =
            lines[first..].iter().map(String::as_str).chain(std::iter::repeat("")).take(height);
        // Each line is overwritten in its place: to clear the screen would flicker.
        let frame: String = shown.map(|line| format!("{}\r\n", erased(line, size.0))).collect();
        let last = page::cut(trouble.as_deref().unwrap_or(help), size.0);
        output.bytes(format!("\x1b[H{frame}{}", erased(&last, size.0)).as_bytes())?;
        output.flush()?;
        let keyboard = screen.before.is_some().then(|| stdin.as_fd());
        waiting::until_readable_by(keyboard.into_iter().chain([signals.as_fd()]), Some(next));
        if let Some(signal) = signals.ending() {
            return Ok(End::By(signal));
        }
        let mut keys = [0; 16];
        let read = keyboard.map_or(Ok(0), |keyboard| nix::unistd::read(keyboard, &mut keys));
        match &keys[..read.unwrap_or(0)] {
            keys if keys.iter().any(|key| b"qQ\x03\x04".contains(key)) => {
                return Ok(End::With(Exit::DONE));
            }
            b"p" | b" " => is_paused = !is_paused,
            b"j" | b"\x1b[B" => first += 1,
            b"k" | b"\x1b[A" => first = first.saturating_sub(1),
            _ => {}
        }
        if Instant::now() >= next {
            next = Instant::now() + interval;
            if !is_paused {
                let failed = cluster.update(Deadline::after(ANSWER_TIME_MAX)).err();
                trouble = failed.map(|problem| format!("NOT CURRENT: {problem}"));
            }
        }
    }
}

/// A line that erases what was behind it. After the last column, that would take its last sign.
fn erased(line: &str, width: usize) -> String {
    format!("{line}{}", if line.chars().count() < width { "\x1b[K" } else { "" })
}

/// The terminal while we draw: a screen of its own, no wrapping, no cursor, single keys.
struct Screen {
    before: Option<Termios>,
}

impl Screen {
    fn enter() -> Self {
        let before = tcgetattr(io::stdin()).ok();
        if let Some(mut raw) = before.clone() {
            raw.local_flags.remove(LocalFlags::ICANON | LocalFlags::ECHO | LocalFlags::ISIG);
            // A read does not wait.
            raw.control_chars[SpecialCharacterIndices::VMIN as usize] = 0;
            raw.control_chars[SpecialCharacterIndices::VTIME as usize] = 0;
            let _ = tcsetattr(io::stdin(), SetArg::TCSANOW, &raw);
        }
        let _ = io::stdout().write_all(b"\x1b[?1049h\x1b[?7l\x1b[?25l");
        Self { before }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let _ = io::stdout()
            .write_all(b"\x1b[?25h\x1b[?7h\x1b[?1049l")
            .and_then(|()| io::stdout().flush());
        let _ = self.before.as_ref().map(|before| tcsetattr(io::stdin(), SetArg::TCSANOW, before));
    }
}

/// What is used of a node's report.
#[derive(Debug, Clone, Deserialize)]
struct Report {
    status: Status,
    members: Members,
    activity: Activity,
    news: Vec<serde_json::Value>,
}

#[derive(Deserialize)]
struct Inspected {
    report: Report,
}

/// What is known of the cluster.
struct Cluster {
    client: Client,
    /// That of the node that we are connected to.
    own: Report,
    /// Those of all members that answered, now and the time before.
    reports: BTreeMap<NodeName, Report>,
    before: BTreeMap<NodeName, Report>,
    /// A connection for each other member, so that a silent one holds up no other.
    others: BTreeMap<NodeName, Client>,
}

impl Cluster {
    fn new(mut client: Client) -> Result<Self, Problem> {
        let own = client.ask::<Inspected>(&inspect(None).request)?.report;
        let (reports, before, others) = Default::default();
        let mut cluster = Self { client, own, reports, before, others };
        cluster.ask_others();
        Ok(cluster)
    }

    fn update(&mut self, deadline: Deadline) -> Result<(), Problem> {
        let own = self
            .client
            .ask_once(&inspect(None), deadline)
            .and_then(|it| decode::result::<Inspected>(&it));
        self.own = own
            .inspect_err(|_| {
                self.client.leave();
                self.others.clear();
            })?
            .report;
        self.ask_others();
        Ok(())
    }

    fn ask_others(&mut self) {
        let deadline = Deadline::after(ANSWER_TIME_MAX);
        let mut known = std::mem::take(&mut self.others);
        for peer in self.own.status.peers.iter().filter(|peer| peer.state != PeerState::Down) {
            let mut client = known.remove(&peer.name).unwrap_or_else(|| self.client.another());
            if client.send(&inspect(Some(&peer.name)), deadline).is_ok() {
                self.others.insert(peer.name.clone(), client);
            }
        }
        let answer =
            |client: &mut Client| decode::result::<Inspected>(&client.receive(deadline).ok()?).ok();
        let reports = self
            .others
            .values_mut()
            .filter_map(answer)
            .map(|it| it.report)
            .chain([self.own.clone()]);
        let reports = reports.map(|report| (report.status.node.clone(), report)).collect();
        self.before = std::mem::replace(&mut self.reports, reports);
    }
}

fn inspect(member: Option<&NodeName>) -> Call {
    Call::new(Request::Inspect(Inspect { member: member.map(ToString::to_string), keys: true }))
}
