//! A TCP relay that plays a load balancer, or one address of a server.
//!
//! Unlike HAProxy and toxiproxy, the relay changes its targets without ending any connection.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

/// A running relay. A drop ends all relayed connections.
#[derive(Debug)]
pub struct Relay {
    /// The address at which the relay listens.
    pub address: SocketAddr,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The next connection goes to the first target, which then moves to the end.
    targets: Mutex<Vec<String>>,
    clients: Mutex<Vec<TcpStream>>,
    accepted: AtomicUsize,
    /// The delay of all that a target sends.
    delay: Mutex<Duration>,
    is_frozen: AtomicBool,
    is_dropped: AtomicBool,
}

impl Relay {
    /// Listens at `host:port`, and sends all connections to `target`.
    ///
    /// # Panics
    /// When the address is in use.
    #[must_use]
    pub fn start(host: &str, port: u16, target: &str) -> Self {
        let listener = TcpListener::bind((host, port)).expect("a free port");
        let relay = Self {
            address: listener.local_addr().expect("the relay listens"),
            state: Arc::default(),
        };
        relay.point_to(&[target]);
        let state = Arc::clone(&relay.state);
        thread::spawn(move || {
            let clients = listener.incoming().flatten();
            for client in clients.take_while(|_| !state.is_dropped.load(Ordering::SeqCst)) {
                // A client whose target is down is closed.
                let _relayed = state.relay(&client);
            }
        });
        relay
    }

    /// Sends new connections to `targets` in turn, from the first. Open connections stay.
    pub fn point_to(&self, targets: &[&str]) {
        *lock(&self.state.targets) = targets.iter().map(|&target| target.to_owned()).collect();
    }

    /// The number of connections so far.
    #[must_use]
    pub fn accepted(&self) -> usize {
        self.state.accepted.load(Ordering::SeqCst)
    }

    /// Passes on nothing from now on, as a frozen host does.
    pub fn freeze(&self) {
        self.state.is_frozen.store(true, Ordering::SeqCst);
    }

    /// Delays all that the targets send from now on, as distance does.
    pub fn delay_answers(&self, delay: Duration) {
        *lock(&self.state.delay) = delay;
    }

    /// Ends all open connections.
    pub fn close_connections(&self) {
        for client in lock(&self.state.clients).drain(..) {
            let _may_be_closed = client.shutdown(Shutdown::Both);
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.state.is_dropped.store(true, Ordering::SeqCst);
        let _wakes_the_listener = TcpStream::connect(self.address);
        self.close_connections();
    }
}

impl State {
    fn relay(self: &Arc<Self>, client: &TcpStream) -> std::io::Result<()> {
        let target = {
            let mut targets = lock(&self.targets);
            let first = targets[0].clone();
            targets.rotate_left(1);
            first
        };
        let server = TcpStream::connect(target)?;
        lock(&self.clients).push(client.try_clone()?);
        self.accepted.fetch_add(1, Ordering::SeqCst);
        for (from, to, is_answer) in [(client, &server, false), (&server, client, true)] {
            to.set_nodelay(true)?;
            let state = Arc::clone(self);
            let from = from.try_clone()?;
            let to = to.try_clone()?;
            thread::spawn(move || state.carry(from, to, is_answer));
        }
        Ok(())
    }

    fn carry(&self, mut from: TcpStream, mut to: TcpStream, is_answer: bool) {
        let mut buffer = [0; 8192];
        while let Ok(size @ 1..) = from.read(&mut buffer) {
            if is_answer {
                let delay = *lock(&self.delay);
                thread::sleep(delay);
            }
            if !self.is_frozen.load(Ordering::SeqCst) && to.write_all(&buffer[..size]).is_err() {
                break;
            }
        }
        let _may_be_closed = to.shutdown(Shutdown::Both);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().expect("no thread panics under the lock")
}
