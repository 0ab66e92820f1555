//! Rebinds the peer port when the host name in `--listen` resolves to a new address. Peers dial the
//! name, so they would not find a listener at the old address.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

use crate::directories;
use crate::join::own_address;
use crate::peers::{PeerLinkClusterView, address};

/// The pause between two DNS look-ups of the `--listen` host name. The extra DNS load is small:
/// peers that can't reach this node already look up its name more often than this.
const CHECK_PAUSE: Duration = Duration::from_secs(2);

/// Keeps the peer port bound to a current address of the host name in `--listen`. The port number
/// never changes.
pub(crate) struct PeerPortRebinder {
    /// `HOST:PORT`, with the host name of `--listen` and the port that is actually bound.
    name: String,
    bound: SocketAddr,
    /// The path of `peer.addr`, which contains the bound address.
    file: PathBuf,
}

impl PeerPortRebinder {
    /// Creates a rebinder, which moves the peer listener when the host name in `listen` resolves to
    /// a new address. Returns `None` if `listen` can't change: it is an IP address, loopback or a
    /// wildcard.
    pub(crate) fn new(listen: &str, bound: SocketAddr, file: PathBuf) -> Option<Self> {
        // An address with an interface name, such as `[fe80::1%eth0]`, fails to parse, and so does
        // not count as fixed. That is intended. If the interface is recreated, it gets a new index,
        // and the port must be bound again.
        let is_fixed = listen.parse::<SocketAddr>().is_ok()
            || address::is_loopback(listen)
            || bound.ip().to_canonical().is_unspecified();
        (!is_fixed).then(|| Self { name: address::advertised(listen, bound), bound, file })
    }

    /// Resolves the `--listen` host name periodically, until the process ends. When the name's
    /// address changes, binds a new listener there, and sends it to `listeners`.
    pub(super) async fn run(
        mut self,
        mut views: watch::Receiver<PeerLinkClusterView>,
        listeners: mpsc::Sender<TcpListener>,
    ) {
        let mut logged = None;
        loop {
            tokio::time::sleep(CHECK_PAUSE).await;
            if !may_be_dialled(&mut views) && self.is_local() {
                continue;
            }
            let moved = self.rebind().await;
            let error_text = moved.as_ref().err().map(ToString::to_string);
            if error_text.is_some() && error_text != logged {
                tracing::warn!(
                    "can't follow the name {}: {}; still listening for peers on {}",
                    self.name,
                    error_text.as_deref().unwrap_or_default(),
                    self.bound,
                );
            }
            logged = error_text;
            if let Ok(Some(listener)) = moved
                && listeners.send(listener).await.is_ok()
            {
                self.publish();
            }
        }
    }

    /// Resolves the host name of `--listen`, and returns a new listener on one of its addresses.
    /// Returns `None` if the name still resolves to the bound address, and the machine still has
    /// that address.
    async fn rebind(&mut self) -> io::Result<Option<TcpListener>> {
        let mut found = address::look_up_own(&self.name).await?;
        // Keep the listener if its address is anywhere in the DNS answer, since the order of the
        // addresses may change with each look-up.
        if found.contains(&self.bound) && self.is_local() {
            return Ok(None);
        }
        found.retain(|new| may_replace(self.bound, *new));
        if found.is_empty() {
            return Err(io::Error::other("the name has no address that peers could reach"));
        }
        let listener = TcpListener::bind(&*found).await?;
        self.bound = listener.local_addr()?;
        Ok(Some(listener))
    }

    /// Whether this machine still has the bound address. The kernel does not notify a listener when
    /// its address is removed.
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

/// Whether another node may be trying to connect to this one. That is assumed if a member is
/// disconnected, if this node has not joined yet, or if the cluster view has changed.
///
/// An idle, healthy node uses this to skip the DNS look-ups of its `--listen` name, as long as the
/// machine still has the bound address.
fn may_be_dialled(views: &mut watch::Receiver<PeerLinkClusterView>) -> bool {
    let view = views.borrow_and_update();
    // A changed view may mean that a new node was just invited to the cluster. That node is about
    // to dial this one.
    view.has_changed()
        || view.hello.cluster.is_none()
        || view.members.values().any(|member| member.linked_at.is_none())
}

/// Whether the peer listener may move from `bound` to `new`, an address from DNS. It never moves to
/// a wildcard, which would open the port on all interfaces. It doesn't move from a real address to
/// loopback either: a machine's own name can resolve to loopback while its network is down
/// (nss-myhostname(8)).
fn may_replace(bound: SocketAddr, new: SocketAddr) -> bool {
    let is_loopback = |socket: SocketAddr| socket.ip().to_canonical().is_loopback();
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
