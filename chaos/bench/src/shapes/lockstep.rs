//! A relay on both sides of a proxy, which makes the proxy read the same pieces in every run.
//!
//! Each read costs instructions, and a socket returns whatever has arrived by then. Without the
//! relay, a long message takes many reads on an idle machine and few on a busy one. The relay
//! passes on one [`PIECE`] at a time, and only while the proxy waits for input.
//!
//! ```text
//! client ◄─► relay ◄─► proxy ◄─► relay ◄─► server
//! ```

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::thread;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use rustix::net::sockopt::set_tcp_congestion;

use crate::delay::Route;

/// The most bytes that pass at once. Our clients and servers write a long message in multiples of
/// this size, so its pieces are the same whether the sender is ahead of the relay or not.
const PIECE: usize = 8 * 1024;

/// A running relay; stopped on drop.
pub(super) struct LockstepRelay {
    /// The thread ends when this end closes.
    _stop: UnixStream,
}

impl LockstepRelay {
    /// Starts a relay that calls `wait_for_proxy` before each piece and each new connection.
    pub(super) fn start(
        routes: Vec<Route>,
        wait_for_proxy: impl FnMut() -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let (stop, stopped) = UnixStream::pair()?;
        let relay = move || {
            if let Err(error) = run(&routes, wait_for_proxy, &stopped) {
                println!("the relay has failed: {error}");
            }
        };
        thread::Builder::new()
            .name("lockstep".into())
            .spawn(relay)?;
        Ok(Self { _stop: stop })
    }
}

fn run(
    routes: &[Route],
    mut wait_for_proxy: impl FnMut() -> io::Result<()>,
    stopped: &UnixStream,
) -> io::Result<()> {
    let mut pipes = Vec::<Pipe>::new();
    loop {
        // Listeners come last, so that one session has ended before the next begins.
        let sources = (pipes.iter().map(|pipe| pipe.from.as_fd()))
            .chain(routes.iter().map(|(listener, _)| listener.as_fd()));
        let Some(ready) = first_readable(sources, stopped)? else {
            return Ok(());
        };
        wait_for_proxy()?;
        if ready < pipes.len() {
            // An open pipe goes to the back, so that a long message cannot hold up the others.
            let pipe = pipes.remove(ready);
            if pipe.pass_piece() {
                pipes.push(pipe);
            }
        } else {
            pipes.extend(accept(&routes[ready - pipes.len()])?);
        }
    }
}

/// Waits until a source is readable, and returns its index; `None` if the relay has been stopped.
fn first_readable<'a>(
    sources: impl Iterator<Item = BorrowedFd<'a>>,
    stopped: &'a UnixStream,
) -> io::Result<Option<usize>> {
    let watch = |source| PollFd::from_borrowed_fd(source, PollFlags::IN);
    let mut watched = Vec::from_iter([stopped.as_fd()].into_iter().chain(sources).map(watch));
    retry_on_intr(|| poll(&mut watched, None))?;
    let is_ready = |source: &PollFd| !source.revents().is_empty();
    if is_ready(&watched[0]) {
        return Ok(None);
    }
    Ok(watched[1..].iter().position(is_ready))
}

/// Accepts a connection, connects to the route's target, and returns both directions.
fn accept((listener, target): &Route) -> io::Result<[Pipe; 2]> {
    let accepted = Rc::new(listener.accept()?.0);
    let connected = Rc::new(TcpStream::connect(target)?);
    for socket in [&accepted, &connected] {
        // Nagle's algorithm and BBR's pacing would hold a piece back until it joins the next.
        socket.set_nodelay(true)?;
        set_tcp_congestion(socket, "reno")?;
    }
    let pipe = |from, to| Pipe {
        from: Rc::clone(from),
        to: Rc::clone(to),
    };
    Ok([pipe(&accepted, &connected), pipe(&connected, &accepted)])
}

/// One direction of a connection.
struct Pipe {
    from: Rc<TcpStream>,
    to: Rc<TcpStream>,
}

impl Pipe {
    /// Passes on a piece, or the end of the stream. Returns whether the pipe is still open. The
    /// write blocks, which is safe because no shape sends much in both directions at once.
    fn pass_piece(&self) -> bool {
        let mut piece = [0; PIECE];
        let size = self.from.as_ref().read(&mut piece).unwrap_or(0);
        if size == 0 {
            let _peer_may_be_gone = self.to.shutdown(Shutdown::Write);
            return false;
        }
        self.to.as_ref().write_all(&piece[..size]).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::mpsc::sync_channel;

    use super::*;

    #[test]
    fn each_step_passes_one_piece() {
        let [front, back] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let mut client = TcpStream::connect(front.local_addr().unwrap()).unwrap();
        client.write_all(&[7; 2 * PIECE + 5]).unwrap();
        client.shutdown(Shutdown::Write).unwrap();

        let (permit, permits) = sync_channel(0);
        let step = || permit.send(()).unwrap();
        let routes = vec![(front, back.local_addr().unwrap())];
        let wait = move || permits.recv().map_err(io::Error::other);
        let _relay = LockstepRelay::start(routes, wait).unwrap();
        step();
        let (mut proxy, _) = back.accept().unwrap();
        for size in [PIECE, PIECE, 5, 0] {
            step();
            assert_eq!(proxy.read(&mut [0; 3 * PIECE]).unwrap(), size);
        }

        proxy.write_all(b"answer").unwrap();
        drop(proxy);
        step();
        step();
        assert_eq!(io::read_to_string(&client).unwrap(), "answer");
    }
}
