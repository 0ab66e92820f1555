//! Moves the peer port when the host name in `--listen` gets another address. Peers dial the name,
//! so they would not find a listener that stayed behind.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

use crate::directories;
use crate::join::own_address;
use crate::peers::{PeerLinkClusterView, address};

/// The pause between two checks. A missing member is dialled, and so looked up, more often.
const CHECK_PAUSE: Duration = Duration::from_secs(2);

/// Keeps the peer port at an address of its name. The port number never changes.
pub(crate) struct PeerPortRebinder {
    /// `HOST:PORT`, with the port that is bound.
    name: String,
    bound: SocketAddr,
    /// The file that shows the bound address.
    file: PathBuf,
}

impl PeerPortRebinder {
    /// `None` if the listener never has to move.
    pub(crate) fn new(listen: &str, bound: SocketAddr, file: PathBuf) -> Option<Self> {
        // A link-local address counts as a name: an interface that is created again has a new index.
        let is_fixed = listen.parse::<SocketAddr>().is_ok()
            || address::is_loopback(listen)
            || bound.ip().to_canonical().is_unspecified();
        (!is_fixed).then(|| Self { name: address::advertised(listen, bound), bound, file })
    }

    /// Sends each listener that replaces the previous one, until the process ends.
    pub(super) async fn run(
        mut self,
        mut views: watch::Receiver<PeerLinkClusterView>,
        listeners: mpsc::Sender<TcpListener>,
    ) {
        let mut logged = None;
        loop {
            tokio::time::sleep(CHECK_PAUSE).await;
            if !may_be_sought(&mut views) && self.is_local() {
                continue;
            }
            let moved = self.rebind().await;
            let trouble = moved.as_ref().err().map(ToString::to_string);
            if trouble.is_some() && trouble != logged {
                tracing::warn!(
                    "can't follow the name {}: {}; still listening for peers on {}",
                    self.name,
                    trouble.as_deref().unwrap_or_default(),
                    self.bound,
                );
            }
            logged = trouble;
            if let Ok(Some(listener)) = moved
                && listeners.send(listener).await.is_ok()
            {
                self.publish();
            }
        }
    }

    /// A listener at another address of the name, unless the bound one is still right.
    async fn rebind(&mut self) -> io::Result<Option<TcpListener>> {
        let mut found = address::look_up_own(&self.name).await?;
        // The order of a name's addresses may differ in each answer.
        if found.contains(&self.bound) && self.is_local() {
            return Ok(None);
        }
        found.retain(|it| may_replace(self.bound, *it));
        if found.is_empty() {
            return Err(io::Error::other("the name has no address that peers could reach"));
        }
        let listener = TcpListener::bind(&*found).await?;
        self.bound = listener.local_addr()?;
        Ok(Some(listener))
    }

    /// Whether this machine still has the bound address. A listener is not notified of its loss.
    fn is_local(&self) -> bool {
        own_address::is_own(&self.bound)
    }

    fn publish(&self) {
        let Self { name, bound, file } = self;
        if let Err(error) = directories::publish(file, &format!("{bound}\n")) {
            tracing::warn!(%error, "can't write {}", file.display());
        }
        tracing::info!("{name} has a new address; listening for peers on {bound}");
    }
}

/// Whether another node may be trying to reach this one. An idle, healthy node makes no look-ups.
fn may_be_sought(views: &mut watch::Receiver<PeerLinkClusterView>) -> bool {
    let view = views.borrow_and_update();
    // A new invitation is among the changes.
    view.has_changed()
        || view.hello.cluster.is_none()
        || view.members.values().any(|member| member.linked_at.is_none())
}

/// A name server must not open the port on all interfaces. And while a machine has no network
/// address, its own name may resolve to loopback (nss-myhostname(8)).
fn may_replace(bound: SocketAddr, new: SocketAddr) -> bool {
    let is_loopback = |it: SocketAddr| it.ip().to_canonical().is_loopback();
    address::unusable_kind(new.ip()).is_none() && (is_loopback(bound) || !is_loopback(new))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listener_on_a_name_moves_and_it_keeps_its_port() {
        let name = |listen, bound| {
            PeerPortRebinder::new(listen, parse(bound), PathBuf::new())
                .map(|rebinder| rebinder.name)
        };
        assert_eq!(name("web1:0", "10.0.0.1:4711").as_deref(), Some("web1:4711"));
        assert_eq!(name("10.0.0.1:1", "10.0.0.1:1"), None);
        assert_eq!(name("localhost:1", "127.0.0.1:1"), None);
        assert_eq!(name("0:1", "0.0.0.0:1"), None);
    }

    #[test]
    fn a_listener_never_moves_to_a_wildcard_or_from_the_network_to_loopback() {
        for new in ["0.0.0.0:1", "[::]:1", "[::ffff:0.0.0.0]:1", "224.0.0.1:1", "127.0.0.2:1"] {
            assert!(!may_replace(parse("10.0.0.1:1"), parse(new)), "{new}");
        }
        assert!(may_replace(parse("10.0.0.1:1"), parse("[fd00::1]:1")));
    }

    fn parse(address: &str) -> SocketAddr {
        address.parse().expect("an IP address and a port")
    }
}
