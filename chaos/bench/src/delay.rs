//! A TCP relay that plays a network's delay, since many kernels lack netem. One thread serves all
//! connections, so that the relay takes little of the processor from what is measured.
//!
//! The relay can also imitate a server with a core for each connection. It then holds each command
//! for a fixed time, which begins when the connection's previous command has been passed on.

use std::collections::{HashMap, VecDeque};
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;
use rustix::process::setpriority_process;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use super::rig::Protocol;

/// The timer's key in epoll. The keys of listeners count up from 0, followed by the keys of
/// connections.
const TIMER: u64 = u64::MAX;
const STOP: u64 = u64::MAX - 1;

/// A listener, and the address to which accepted connections are forwarded.
pub(crate) type Route = (TcpListener, SocketAddr);

/// A running relay; stopped on drop.
pub(crate) struct DelayRelay {
    shared: Arc<Shared>,
    /// The thread ends when this end closes.
    _stop: UnixStream,
}

#[derive(Default)]
struct Shared {
    hold_micros: AtomicU64,
    messages: AtomicU64,
    late_micros: AtomicU64,
}

impl DelayRelay {
    /// Starts a relay that holds all bytes for `hold`, in both directions.
    pub(crate) fn start(routes: Vec<Route>, hold: Duration) -> io::Result<Self> {
        Self::spawn(routes, hold, None)
    }

    /// Starts a relay that takes `time` for each command of a client without TLS, and none for
    /// answers.
    pub(crate) fn imitate_server(
        routes: Vec<Route>,
        protocol: Protocol,
        time: Duration,
    ) -> io::Result<Self> {
        Self::spawn(routes, Duration::ZERO, Some(Core::new(protocol, time)))
    }

    fn spawn(routes: Vec<Route>, hold: Duration, core: Option<Core>) -> io::Result<Self> {
        let (stop, stopped) = UnixStream::pair()?;
        let relay = Self {
            shared: Arc::default(),
            _stop: stop,
        };
        relay.set_hold(hold);
        let shared = Arc::clone(&relay.shared);
        thread::Builder::new().name("delay".into()).spawn(move || {
            // A network does not wait for a core. On Linux, the priority is this thread's alone.
            let _needs_root = setpriority_process(None, -20);
            if let Err(error) = Carrier::new(routes, core, shared).and_then(|it| it.run(&stopped)) {
                println!("the relay has failed: {error}");
            }
        })?;
        Ok(relay)
    }

    pub(crate) fn set_hold(&self, hold: Duration) {
        (self.shared.hold_micros).store(hold.as_micros() as u64, Relaxed);
    }

    /// The mean time by which messages were held too long, since the last call.
    pub(crate) fn take_lateness(&self) -> Duration {
        let late = self.shared.late_micros.swap(0, Relaxed);
        Duration::from_micros(late / self.shared.messages.swap(0, Relaxed).max(1))
    }
}

/// Delayed bytes. An empty message stands for the end of the stream.
struct Message {
    due: Instant,
    to: Rc<TcpStream>,
    bytes: Vec<u8>,
}

/// One direction of a connection.
struct Pipe {
    from: Rc<TcpStream>,
    to: Rc<TcpStream>,
    core: Option<Core>,
}

/// The imitated core that runs one connection's commands, one after the other.
#[derive(Clone)]
struct Core {
    protocol: Protocol,
    command_time: Duration,
    busy_until: Instant,
    /// The start of a command that has not arrived whole.
    partial: Vec<u8>,
}

impl Core {
    fn new(protocol: Protocol, command_time: Duration) -> Self {
        Self {
            protocol,
            command_time,
            busy_until: Instant::now(),
            partial: Vec::new(),
        }
    }

    /// The commands that `bytes` complete, each with the time at which it has run. The end of the
    /// stream follows the last command.
    fn run(&mut self, bytes: &[u8], now: Instant) -> Vec<(Instant, Vec<u8>)> {
        if bytes.is_empty() {
            return vec![(self.busy_until.max(now), Vec::new())];
        }
        self.partial.extend_from_slice(bytes);
        let mut commands = Vec::new();
        while let Some(length) = command_length(self.protocol, &self.partial) {
            self.busy_until = self.busy_until.max(now) + self.command_time;
            commands.push((self.busy_until, self.partial.drain(..length).collect()));
        }
        commands
    }
}

/// The length of the command at the start of `bytes`, if it is complete. A command is a MySQL
/// packet, or PostgreSQL's messages up to the first that is no part of an extended query.
fn command_length(protocol: Protocol, bytes: &[u8]) -> Option<usize> {
    let mut end = 0;
    loop {
        let (length, is_last) = match (protocol, bytes.get(end..)?) {
            (Protocol::Mysql, &[a, b, c, ..]) => (4 + u32::from_le_bytes([a, b, c, 0]), true),
            // The messages that open a connection have no type.
            (Protocol::Pgsql, &[0, a, b, c, ..]) => (u32::from_be_bytes([0, a, b, c]).max(4), true),
            (Protocol::Pgsql, &[kind, 0, a, b, c, ..]) => (
                1 + u32::from_be_bytes([0, a, b, c]),
                !b"PBDEC".contains(&kind),
            ),
            _ => return None,
        };
        end += length as usize;
        if is_last {
            return (end <= bytes.len()).then_some(end);
        }
    }
}

/// The state of the relay's thread. Writes block: both sides read all the time, and send little.
struct Carrier {
    epoll: OwnedFd,
    timer: OwnedFd,
    routes: Vec<Route>,
    /// The model for the core of each new connection, if the relay imitates a server.
    core: Option<Core>,
    pipes: HashMap<u64, Pipe>,
    next_key: u64,
    /// In the order in which the messages are due.
    queue: VecDeque<Message>,
    shared: Arc<Shared>,
}

impl Carrier {
    fn new(routes: Vec<Route>, core: Option<Core>, shared: Arc<Shared>) -> io::Result<Self> {
        Ok(Self {
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            timer: timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?,
            next_key: routes.len() as u64,
            routes,
            core,
            pipes: HashMap::new(),
            queue: VecDeque::new(),
            shared,
        })
    }

    fn watch(&self, source: impl AsFd, key: u64, flags: EventFlags) -> rustix::io::Result<()> {
        epoll::add(&self.epoll, source, EventData::new_u64(key), flags)
    }

    fn run(mut self, stopped: &UnixStream) -> io::Result<()> {
        self.watch(stopped, STOP, EventFlags::IN)?;
        // Each expiry is an edge, so the timer is never read.
        self.watch(&self.timer, TIMER, EventFlags::IN | EventFlags::ET)?;
        for (key, (listener, _)) in (0..).zip(&self.routes) {
            self.watch(listener, key, EventFlags::IN)?;
        }
        let mut events = Vec::with_capacity(256);
        let mut buffer = vec![0; 64 * 1024];
        let mut armed_for = None;
        loop {
            match epoll::wait(&self.epoll, spare_capacity(&mut events), None) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
            let due = Instant::now() + Duration::from_micros(self.shared.hold_micros.load(Relaxed));
            for event in events.drain(..) {
                match event.data.u64() {
                    STOP => return Ok(()),
                    TIMER => {}
                    // A client whose target is down is closed.
                    key if key < self.routes.len() as u64 => drop(self.accept(key as usize)),
                    key => self.receive(key, &mut buffer, due)?,
                }
            }
            if let Some((next, left)) = self.send_due().filter(|it| Some(it.0) != armed_for) {
                let expiry = Itimerspec {
                    it_interval: Timespec::default(),
                    it_value: left.try_into().map_err(io::Error::other)?,
                };
                timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &expiry)?;
                armed_for = Some(next);
            }
        }
    }

    fn accept(&mut self, route: usize) -> io::Result<()> {
        let (listener, target) = &self.routes[route];
        let client = Rc::new(listener.accept()?.0);
        let server = Rc::new(TcpStream::connect(target)?);
        let to_server = Pipe {
            from: Rc::clone(&client),
            to: Rc::clone(&server),
            core: self.core.clone(),
        };
        let to_client = Pipe {
            from: server,
            to: client,
            core: None,
        };
        for pipe in [to_server, to_client] {
            pipe.from.set_nodelay(true)?;
            self.watch(&pipe.from, self.next_key, EventFlags::IN)?;
            self.pipes.insert(self.next_key, pipe);
            self.next_key += 1;
        }
        Ok(())
    }

    fn receive(&mut self, key: u64, buffer: &mut [u8], due: Instant) -> io::Result<()> {
        let Pipe { from, to, core } = self.pipes.get_mut(&key).ok_or(io::ErrorKind::NotFound)?;
        let size = from.as_ref().read(buffer).unwrap_or(0);
        let mut enqueue = |(due, bytes)| {
            let place = self.queue.partition_point(|message| message.due <= due);
            let to = Rc::clone(to);
            self.queue.insert(place, Message { due, to, bytes });
        };
        match core {
            Some(core) => core.run(&buffer[..size], due).into_iter().for_each(enqueue),
            None => enqueue((due, buffer[..size].to_vec())),
        }
        if size == 0 {
            epoll::delete(&self.epoll, from)?;
            self.pipes.remove(&key);
        }
        Ok(())
    }

    /// Sends the messages that are due. Returns when the next is due, and the time until then.
    fn send_due(&mut self) -> Option<(Instant, Duration)> {
        loop {
            let Message { due, to, bytes } = self.queue.front()?;
            let now = Instant::now();
            if *due > now {
                return Some((*due, *due - now));
            }
            let _peer_may_be_gone = if bytes.is_empty() {
                to.shutdown(Shutdown::Write)
            } else {
                to.as_ref().write_all(bytes)
            };
            self.shared.messages.fetch_add(1, Relaxed);
            (self.shared.late_micros).fetch_add((now - *due).as_micros() as u64, Relaxed);
            self.queue.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_runs_the_commands_of_one_write_one_after_the_other() {
        let extended = b"B\0\0\0\x05xE\0\0\0\x04S\0\0\0\x04";
        let cases: [(_, [&[u8]; 3]); 2] = [
            (
                Protocol::Pgsql,
                [b"\0\0\0\x06ab", extended, b"Q\0\0\0\x06a\0"],
            ),
            (
                Protocol::Mysql,
                [b"\x01\0\0\x01a", b"\x02\0\0\0\x17b", b"\x02\0\0\0\x03c"],
            ),
        ];
        for (protocol, commands) in cases {
            let time = Duration::from_secs(1);
            let mut core = Core::new(protocol, time);
            let now = core.busy_until;
            let stream = commands.concat();
            let (start, rest) = stream.split_at(stream.len() - 1);
            let ran = |place: usize, turn: u32| (now + time * turn, commands[place].to_vec());
            assert_eq!(core.run(start, now), [ran(0, 1), ran(1, 2)]);
            assert_eq!(core.run(rest, now + time * 5), [ran(2, 6)]);
            assert_eq!(core.run(&[], now), [(now + time * 6, Vec::new())]);
        }
    }

    #[test]
    fn bytes_and_the_end_pass_in_order_in_both_directions() {
        let [front, back] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let mut client = TcpStream::connect(front.local_addr().unwrap()).unwrap();
        let routes = vec![(front, back.local_addr().unwrap())];
        let _relay = DelayRelay::start(routes, Duration::from_millis(2)).unwrap();
        let (mut server, _) = back.accept().unwrap();
        for part in ["one ", "two ", "three"] {
            client.write_all(part.as_bytes()).unwrap();
        }
        client.shutdown(Shutdown::Write).unwrap();
        assert_eq!(io::read_to_string(&server).unwrap(), "one two three");
        server.write_all(b"answer").unwrap();
        drop(server);
        assert_eq!(io::read_to_string(&client).unwrap(), "answer");
    }
}
