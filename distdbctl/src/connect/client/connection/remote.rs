//! `--host`: a connection through `ssh` to `distdbctl bridge` on another machine.
//!
//! Only requests and replies go over SSH. Files, sessions and the commands that `lock` and `watch`
//! run stay on the local machine, as with `systemctl -H`.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Child;
use std::sync::Arc;
use std::time::{Duration, Instant};

use distdb_client::raw::{Channel, Connection, ReceiveError};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use serde::{Deserialize, Serialize};

use crate::error::{CliError, LocalErrorCode};
use crate::files::inherited;
use crate::flags::GlobalFlags;
use crate::flags::ssh_logins::SshLogins;
use crate::helper_processes;

/// The first line that `distdbctl bridge` sends: whether it could connect to the daemon.
#[derive(Serialize, Deserialize)]
pub(crate) enum SshBridgeGreeting {
    Connected,
    /// No daemon is running, but one may still start.
    Absent(String),
    Denied(String),
    Failed(String),
}

/// How long an ssh login may take before it is abandoned.
///
/// If an attempt to reconnect times out sooner, its login keeps running, and the next attempt
/// continues it. An attempt with a longer timeout may exceed this limit, but only while no ssh
/// connection has hung.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(15);

/// An ssh connection counts as hung if, when it is dropped, a request has been unanswered for this
/// long. Its `ssh` process is then killed. With the remote machine gone, it would otherwise linger
/// for many minutes, and keep our stderr open.
const UNANSWERED_MAX: Duration = Duration::from_secs(1);

/// The `ssh` process that carries a `--host` connection.
#[derive(Debug)]
pub(super) struct SshProcess {
    logins: Arc<SshLogins>,
    child: Option<Child>,
    /// Since when the node has owed us a response. Sending a line sets this if it is `None`, and
    /// receiving any data clears it.
    unanswered: Option<Instant>,
    /// A copy of the shared counter `SshLoginsState::hangs`, taken when this connection last
    /// received data.
    ///
    /// If the counter has grown since, another ssh connection has hung. All of them go to the same
    /// host, so this one is presumed hung too.
    hangs: u32,
    /// Whether the connection seemed hung at the last read, because a liveness probe had no answer.
    pub(super) is_suspect: bool,
}

impl SshProcess {
    pub(super) fn on_sent(&mut self) {
        self.unanswered.get_or_insert_with(Instant::now);
    }

    pub(super) fn on_heard(&mut self) {
        self.unanswered = None;
        self.hangs = self.logins.lock().hangs;
    }

    /// Records that this ssh connection has hung. The command's other connections are then presumed
    /// hung too: their `ssh` processes are killed on drop, unless they receive data first.
    pub(super) fn on_dead(&self) {
        self.logins.lock().hangs += 1;
    }
}

impl Drop for SshProcess {
    fn drop(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        let is_late = self.unanswered.is_some_and(|since| since.elapsed() >= UNANSWERED_MAX);
        if is_late || self.is_suspect {
            self.on_dead();
        }
        let mut logins = self.logins.lock();
        if self.hangs != logins.hangs {
            helper_processes::kill_if_running(&mut child);
        }
        logins.ended.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
        logins.ended.push(child);
    }
}

pub(super) fn open(
    host: &str,
    globals: &GlobalFlags,
    deadline: Instant,
) -> Result<(Connection, SshProcess), CliError> {
    let logins = Arc::clone(&globals.logins);
    let login = logins.lock().pending.take();
    let (mut connection, mut ssh, begun) =
        login.map_or_else(|| start(host, globals), Ok).map_err(|error| {
            CliError::new(LocalErrorCode::Ambiguous, format!("can't run ssh: {error}"))
        })?;
    let hangs = logins.lock().hangs;
    let deadline = if hangs > 0 { deadline.min(begun + LOGIN_TIME_MAX) } else { deadline };
    // Read up to the greeting of the remote `distdbctl bridge`. Skip any earlier lines, which a
    // login script may have printed.
    let greeting = loop {
        match connection.receive(Some(deadline)).map(|line| serde_json::from_slice(&line)) {
            Ok(Ok(greeting)) => break Ok(greeting),
            Ok(Err(_)) if Instant::now() < deadline => {}
            Ok(Err(_)) => break Err(ReceiveError::TimedOut),
            Err(lost) => break Err(lost),
        }
    };
    let has_worked = logins.lock().has_worked;
    logins.lock().has_worked |= greeting.is_ok();
    if has_worked
        && matches!(greeting, Err(ReceiveError::TimedOut))
        && begun.elapsed() < LOGIN_TIME_MAX
    {
        logins.lock().pending = Some((connection, ssh, begun));
        return Err(CliError::new(
            LocalErrorCode::NoDaemon,
            format!("ssh has not reached {host} yet"),
        ));
    }
    if greeting.is_err() {
        helper_processes::kill_if_running(&mut ssh);
    }
    let ssh = SshProcess { logins, child: Some(ssh), unanswered: None, hangs, is_suspect: false };
    let there = |message| format!("on {host}: {message}");
    Err(match greeting {
        Ok(SshBridgeGreeting::Connected) => return Ok((connection, ssh)),
        Ok(SshBridgeGreeting::Absent(message)) => {
            CliError::new(LocalErrorCode::NoDaemon, there(message))
        }
        Ok(SshBridgeGreeting::Failed(message)) => {
            CliError::new(LocalErrorCode::Ambiguous, there(message))
        }
        Ok(SshBridgeGreeting::Denied(message)) => {
            Failure::new(ErrorCode::Denied, there(message)).into()
        }
        Err(lost) => {
            let code =
                if has_worked { LocalErrorCode::NoDaemon } else { LocalErrorCode::Ambiguous };
            let late = if lost == ReceiveError::TimedOut { " within --timeout" } else { "" };
            CliError::new(code, format!("can't reach distdbctl on {host}{late}"))
                .with_hint(format!("try: ssh {host} distdbctl version"))
        }
    })
}

fn start(host: &str, globals: &GlobalFlags) -> io::Result<(Connection, Child, Instant)> {
    let mut words = vec!["distdbctl".to_owned(), "bridge".to_owned()];
    words.extend(globals.socket.iter().map(|socket| format!("--socket={}", socket.display())));
    words.extend(globals.node.iter().map(|node| format!("--node={node}")));
    words.extend(globals.runtime_dir.iter().map(|dir| format!("--runtime-dir={}", dir.display())));
    words.extend(globals.daemon_user.iter().map(|user| format!("--daemon-user={user}")));
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let theirs = OwnedFd::from(theirs);
    let mut ssh = inherited::command_without_kept("ssh");
    ssh.args(["-T", "--", host, &shell_words::join(words)]);
    let ssh = helper_processes::spawn(ssh.stdin(theirs.try_clone()?).stdout(theirs))?;
    Ok((Connection::new(ours, Path::new(host)), ssh, Instant::now()))
}
