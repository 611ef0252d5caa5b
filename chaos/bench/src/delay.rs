//! A TCP relay that plays a network's delay, since many kernels lack netem. One thread serves all
//! connections, so that the relay takes little of the processor from what is measured.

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
            if let Err(error) = Carrier::new(routes, shared).and_then(|it| it.run(&stopped)) {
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

/// The state of the relay's thread. Writes block: both sides read all the time, and send little.
struct Carrier {
    epoll: OwnedFd,
    timer: OwnedFd,
    routes: Vec<Route>,
    /// The source and the target of each direction of a connection.
    pipes: HashMap<u64, [Rc<TcpStream>; 2]>,
    next_key: u64,
    queue: VecDeque<Message>,
    shared: Arc<Shared>,
}

impl Carrier {
    fn new(routes: Vec<Route>, shared: Arc<Shared>) -> io::Result<Self> {
        Ok(Self {
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            timer: timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?,
            next_key: routes.len() as u64,
            routes,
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
        for pipe in [[&client, &server], [&server, &client]] {
            pipe[0].set_nodelay(true)?;
            self.watch(pipe[0], self.next_key, EventFlags::IN)?;
            self.pipes.insert(self.next_key, pipe.map(Rc::clone));
            self.next_key += 1;
        }
        Ok(())
    }

    fn receive(&mut self, key: u64, buffer: &mut [u8], due: Instant) -> io::Result<()> {
        let [from, to] = &self.pipes[&key];
        let size = from.as_ref().read(buffer).unwrap_or(0);
        self.queue.push_back(Message {
            due,
            to: Rc::clone(to),
            bytes: buffer[..size].to_vec(),
        });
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
