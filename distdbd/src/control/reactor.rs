//! Waits for all sockets of local clients at once.
//!
//! A connection without input has no task. It leaves a callback with [`ClientSocket::on_input`],
//! which the reactor calls with the next bytes that arrive. With many clients, that saves most of
//! the memory of a connection.
//!
//! The reactor reads several sockets before it calls the first callback. The kernel's code and the
//! parser then each stay in the CPU's cache for a run of requests.
//!
//! The sockets are in an epoll set of their own, because tokio would also poll each one for
//! writability. Then every reply that a client reads would wake the event loop.

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use rustc_hash::FxHashMap;
use rustix::net::{RecvFlags, RecvMsg, ReturnFlags, SendFlags, recvmsg, send};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::task::coop;
use tokio_util::sync::ReusableBoxFuture;

use crate::control::request_buffer::SHORT_LINE_BYTES;

/// The most events that one poll returns.
const EVENTS_MAX: usize = 128;

/// The most sockets that are read before their callbacks are called.
const READS_PER_RUN: usize = 32;

/// The most bytes of one read. The space for them is zeroed first.
const READ_BYTES_MAX: usize = 64 * 1024;

/// What every socket is polled for. An event is reported once, when it occurs (edge-triggered).
const INTEREST: EpollFlags =
    EpollFlags::EPOLLIN.union(EpollFlags::EPOLLRDHUP).union(EpollFlags::EPOLLET);

/// The events which say that both directions of a socket are closed.
const CLOSED: EpollFlags = EpollFlags::EPOLLHUP.union(EpollFlags::EPOLLERR);
/// The events which say that no more input will arrive.
const INPUT_ENDED: EpollFlags = CLOSED.union(EpollFlags::EPOLLRDHUP);
const READABLE: EpollFlags = INPUT_ENDED.union(EpollFlags::EPOLLIN);
const WRITABLE: EpollFlags = CLOSED.union(EpollFlags::EPOLLOUT);

/// The epoll set of the clients' sockets.
pub(crate) struct SocketReactor {
    epoll: Epoll,
    sockets: Mutex<FxHashMap<u64, Weak<ClientSocket>>>,
}

/// The readiness of a socket, and who waits for it.
struct SocketState {
    /// The events that were reported and still hold, as far as reads and writes have shown.
    ready: EpollFlags,
    reader: Option<Waker>,
    writer: Option<Waker>,
    /// The reader of a connection that has no task.
    idle: Option<InputCallback>,
}

type InputCallback = Box<dyn FnOnce(Vec<u8>, &mut EagerSpawner) + Send>;

/// Runs futures at once, and starts a task only for one that has to wait. The others share one
/// allocation, which therefore stays in the CPU's cache.
pub(super) struct EagerSpawner(ReusableBoxFuture<'static, ()>);

/// Fetches and handles the events of a reactor. The reactor's task has a poller. The event loop has
/// another, with which it gets a request sooner while it spins.
pub(crate) struct SocketPoller {
    reactor: Arc<SocketReactor>,
    events: Vec<EpollEvent>,
    scratch: Vec<u8>,
    /// The input that was read, and has yet to be passed to its callback.
    run: Vec<(InputCallback, Vec<u8>)>,
    spawner: EagerSpawner,
}

/// The socket of a local client. One task at a time may read it, and one may write it.
pub(crate) struct ClientSocket {
    stream: UnixStream,
    connection: u64,
    reactor: Arc<SocketReactor>,
    state: Mutex<SocketState>,
}

impl SocketReactor {
    /// Creates a reactor, and starts its task.
    pub(crate) fn start() -> io::Result<Arc<Self>> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let reactor = Arc::new(Self { epoll, sockets: Mutex::default() });
        #[expect(
            deprecated,
            reason = "its successor is unsafe, and the reactor owns its descriptor"
        )]
        let polled = AsyncFd::with_interest(Arc::clone(&reactor), Interest::READABLE)?;
        tokio::spawn(Self::run(polled));
        Ok(reactor)
    }

    /// Takes over `stream` from tokio. No other socket may have the number `connection`.
    pub(crate) fn add(
        self: &Arc<Self>,
        stream: tokio::net::UnixStream,
        connection: u64,
    ) -> io::Result<Arc<ClientSocket>> {
        let stream = stream.into_std()?;
        self.epoll.add(&stream, EpollEvent::new(INTEREST, connection))?;
        let ready = EpollFlags::empty();
        let state = Mutex::new(SocketState { ready, reader: None, writer: None, idle: None });
        let socket =
            Arc::new(ClientSocket { stream, connection, reactor: Arc::clone(self), state });
        let before = self.sockets().insert(connection, Arc::downgrade(&socket));
        assert!(before.is_none(), "a number is used once");
        Ok(socket)
    }

    async fn run(polled: AsyncFd<Arc<Self>>) {
        let mut poller = SocketPoller::new(polled.get_ref());
        // This fails only while the runtime shuts down.
        while let Ok(mut readiness) = polled.readable().await {
            if poller.poll().await < EVENTS_MAX {
                readiness.clear_ready();
            }
            coop::consume_budget().await;
        }
    }

    fn sockets(&self) -> MutexGuard<'_, FxHashMap<u64, Weak<ClientSocket>>> {
        self.sockets.lock().expect("no holder panics")
    }
}

impl SocketPoller {
    pub(crate) fn new(reactor: &Arc<SocketReactor>) -> Self {
        Self {
            reactor: Arc::clone(reactor),
            events: vec![EpollEvent::empty(); EVENTS_MAX],
            scratch: vec![0; SHORT_LINE_BYTES],
            run: Vec::new(),
            spawner: EagerSpawner::new(),
        }
    }

    /// Handles the events that have occurred, and returns their number. It does not wait for any.
    /// Cancelling it loses input.
    pub(crate) async fn poll(&mut self) -> usize {
        let Self { reactor, events, scratch, run, spawner } = self;
        let count = reactor.epoll.wait(events, EpollTimeout::ZERO);
        let count = count.expect("a poll that does not wait is not interrupted");
        for events in events[..count].chunks(READS_PER_RUN) {
            for event in events {
                let socket = reactor.sockets().get(&event.data()).and_then(Weak::upgrade);
                run.extend(socket.and_then(|socket| socket.on_event(event.events(), scratch)));
            }
            for (on_input, input) in run.drain(..) {
                // The callbacks share this task's budget. Once that is used up, the other tasks get
                // their turn.
                coop::consume_budget().await;
                on_input(input, spawner);
            }
        }
        count
    }
}

impl EagerSpawner {
    pub(super) fn new() -> Self {
        Self(ReusableBoxFuture::new(async {}))
    }

    /// A finished `future` is dropped only at the next call, so it must hold nothing by then. That
    /// is true of an `async fn`.
    pub(super) fn spawn(&mut self, future: impl Future<Output = ()> + Send + 'static) {
        self.0.set(future);
        if self.0.poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            tokio::spawn(std::mem::replace(self, Self::new()).0);
        }
    }
}

impl AsRawFd for SocketReactor {
    fn as_raw_fd(&self) -> RawFd {
        self.epoll.0.as_raw_fd()
    }
}

impl ClientSocket {
    /// Wakes the tasks that wait for `events`. If the socket is idle and readable, returns its
    /// callback with the input, which is read through `scratch`.
    fn on_event(&self, events: EpollFlags, scratch: &mut [u8]) -> Option<(InputCallback, Vec<u8>)> {
        let mut state = self.state();
        state.ready |= events;
        let ready = state.ready;
        let reader = state.reader.take_if(|_| ready.intersects(READABLE));
        let writer = state.writer.take_if(|_| ready.intersects(WRITABLE));
        let idle = state.idle.take_if(|_| ready.intersects(READABLE));
        drop(state);
        for waker in reader.into_iter().chain(writer) {
            waker.wake();
        }
        let on_input = idle?;
        // A socket reports its error only once, so leave that to the callback's read.
        let read = if events.intersects(CLOSED) { Ok(0) } else { self.try_read(scratch) };
        Some((on_input, scratch[..read.unwrap_or(0)].to_vec()))
    }

    /// Whether input may be waiting, or has ended.
    pub(super) fn is_readable(&self) -> bool {
        self.state().ready.intersects(READABLE)
    }

    /// Makes the reactor read the socket once it is readable, which it must not be yet, and call
    /// `callback` with the bytes. If there are none, the callback must read the socket itself.
    pub(super) fn on_input(
        &self,
        callback: impl FnOnce(Vec<u8>, &mut EagerSpawner) + Send + 'static,
    ) {
        let mut state = self.state();
        state.idle = Some(Box::new(callback));
        let was_readable = state.ready.intersects(READABLE);
        drop(state);
        assert!(!was_readable, "no further event might follow");
    }

    /// Reads into the spare capacity of `buffer`. Returns 0 at the end of the client's input.
    pub(super) async fn read(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        coop::consume_budget().await;
        loop {
            self.until(READABLE, |state| &mut state.reader).await;
            let filled = buffer.len();
            buffer.resize(buffer.capacity().min(filled + READ_BYTES_MAX), 0);
            let read = self.try_read(&mut buffer[filled..]);
            buffer.truncate(filled + read.as_ref().unwrap_or(&0));
            match read {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => return read,
            }
        }
    }

    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let space = buffer.len();
        let parts = &mut [IoSliceMut::new(buffer)];
        let read = recvmsg(&self.stream, parts, &mut Default::default(), RecvFlags::empty());
        // A short read has emptied the socket, which saves the read that would show it. But a read
        // also ends at bytes that came with a file descriptor, which the kernel then discards.
        let may_have_more =
            |read: &RecvMsg| read.bytes == space || read.flags.contains(ReturnFlags::CTRUNC);
        if !read.as_ref().is_ok_and(may_have_more) {
            self.state().ready.remove(EpollFlags::EPOLLIN);
        }
        Ok(read?.bytes)
    }

    /// Waits until the client has closed its sending side.
    pub(super) async fn input_ended(&self) {
        self.until(INPUT_ENDED, |state| &mut state.reader).await;
    }

    /// Waits until both directions are closed.
    pub(super) async fn closed(&self) {
        self.until(CLOSED, |state| &mut state.reader).await;
    }

    pub(super) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        Ok(send(&self.stream, bytes, SendFlags::NOSIGNAL)?)
    }

    /// Waits until a write would not block. Only meanwhile is the socket polled for that.
    pub(super) async fn writable(&self) -> io::Result<()> {
        self.state().ready.remove(EpollFlags::EPOLLOUT);
        self.poll_for(INTEREST | EpollFlags::EPOLLOUT)?;
        self.until(WRITABLE, |state| &mut state.writer).await;
        self.poll_for(INTEREST)
    }

    pub(super) fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        self.stream.shutdown(how)
    }

    fn poll_for(&self, interest: EpollFlags) -> io::Result<()> {
        let mut event = EpollEvent::new(interest, self.connection);
        Ok(self.reactor.epoll.modify(&self.stream, &mut event)?)
    }

    /// Waits for one of `events`. `waker` selects where the waiting task is noted.
    async fn until(&self, events: EpollFlags, waker: fn(&mut SocketState) -> &mut Option<Waker>) {
        std::future::poll_fn(|context| {
            let mut state = self.state();
            if state.ready.intersects(events) {
                return Poll::Ready(());
            }
            *waker(&mut state) = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    fn state(&self) -> MutexGuard<'_, SocketState> {
        self.state.lock().expect("no holder panics")
    }
}

impl Drop for ClientSocket {
    fn drop(&mut self) {
        // Closing the socket removes it from the epoll set.
        self.reactor.sockets().remove(&self.connection);
    }
}

impl std::fmt::Debug for ClientSocket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.stream.fmt(f)
    }
}
