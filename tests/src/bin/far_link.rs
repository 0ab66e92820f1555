//! A long and lossy network, where the kernel has no netem: `far_link DIR DELAY_MS LOSS_PERCENT`.
//!
//! It receives IPv4 packets as datagrams on `DIR/link.sock`, and passes each one on to
//! `DIR/N.sock`, where N is the last byte of its destination. socat connects these sockets with TUN
//! devices, so the kernel's TCP sees the delay and the loss.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// The most packets that are under way. Further ones are dropped, as by a router.
const PACKETS_MAX: usize = 10_000;

/// More than the MTU of a TUN device.
const PACKET_BYTES_MAX: usize = 2_048;

fn main() -> io::Result<()> {
    let usage = || io::Error::other("usage: far_link DIR DELAY_MS LOSS_PERCENT");
    let number = |at| std::env::args().nth(at).and_then(|it| it.parse().ok()).ok_or_else(usage);
    let dir = PathBuf::from(std::env::args_os().nth(1).ok_or_else(usage)?);
    let delay = Duration::from_millis(number(2)?);
    let loss_percent: u64 = number(3)?;
    let inlet = UnixDatagram::bind(dir.join("link.sock"))?;
    let outlet = UnixDatagram::unbound()?;
    let (under_way, arriving) = mpsc::sync_channel::<(Instant, Vec<u8>)>(PACKETS_MAX);
    thread::spawn(move || {
        for (due, packet) in arriving {
            while Instant::now() < due {
                thread::park_timeout(due.saturating_duration_since(Instant::now()));
            }
            if let Some(host) = host_of(&packet) {
                // A packet for a host that is not there is lost.
                let _ = outlet.send_to(&packet, dir.join(format!("{host}.sock")));
            }
        }
    });
    let dice = RandomState::new();
    let mut packet = [0; PACKET_BYTES_MAX];
    for count in 0_u64.. {
        let length = inlet.recv(&mut packet)?;
        if dice.hash_one(count) % 100 >= loss_percent {
            let _ = under_way.try_send((Instant::now() + delay, packet[..length].to_vec()));
        }
    }
    Ok(())
}

/// The last byte of the destination of an IPv4 packet (RFC 791 §3.1).
fn host_of(packet: &[u8]) -> Option<u8> {
    packet.get(19).copied().filter(|_| packet[0] >> 4 == 4)
}
