//! `--host`: a connection through `ssh` to `distdbctl bridge` on another machine.
//!
//! Only requests and answers travel. Files, sessions and the commands of `lock` and `watch` stay
//! here, as with `systemctl -H`.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Child;
use std::sync::Arc;
use std::time::{Duration, Instant};

use common::ops::failure::{ErrorCode, Failure};
use distdb_client::raw::{Channel, Connection, ReceiveError};
use serde::{Deserialize, Serialize};

use crate::term::error::{CliError, LocalErrorCode};
use crate::term::flags::GlobalFlags;
use crate::term::ssh_logins::SshLogins;
use crate::term::{helper_processes, inherited};

/// The first line of the bridge.
#[derive(Serialize, Deserialize)]
pub(crate) enum SshBridgeGreeting {
    Connected,
    /// The daemon may still come.
    Absent(String),
    Denied(String),
    Failed(String),
}

/// A login that takes longer is begun again.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(15);

/// A process of `ssh` that has been waiting this long for an answer is killed when its connection is
/// dropped. If the other machine is gone, it would stay for many minutes, and keep stderr open.
const UNANSWERED_MAX: Duration = Duration::from_secs(1);

/// The process that carries a connection.
#[derive(Debug)]
pub(super) struct SshProcess {
    logins: Arc<SshLogins>,
    child: Option<Child>,
    /// When the first line was sent after which nothing has arrived.
    unanswered: Option<Instant>,
    /// The count of hangs when something last arrived.
    hangs: u32,
    /// Whether a probe was unanswered at the last read.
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

    /// Nothing will arrive any more.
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
    // A login script may print something first.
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
        Ok(SshBridgeGreeting::Absent(it)) => CliError::new(LocalErrorCode::NoDaemon, there(it)),
        Ok(SshBridgeGreeting::Failed(it)) => CliError::new(LocalErrorCode::Ambiguous, there(it)),
        Ok(SshBridgeGreeting::Denied(it)) => Failure::new(ErrorCode::Denied, there(it)).into(),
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
    words.extend(globals.socket.iter().map(|it| format!("--socket={}", it.display())));
    words.extend(globals.node.iter().map(|it| format!("--node={it}")));
    words.extend(globals.runtime_dir.iter().map(|it| format!("--runtime-dir={}", it.display())));
    words.extend(globals.daemon_user.iter().map(|it| format!("--daemon-user={it}")));
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let theirs = OwnedFd::from(theirs);
    let mut ssh = inherited::command_without_kept("ssh");
    ssh.args(["-T", "--", host, &shell_words::join(words)]);
    let ssh = helper_processes::spawn(ssh.stdin(theirs.try_clone()?).stdout(theirs))?;
    Ok((Connection::new(ours, Path::new(host)), ssh, Instant::now()))
}
