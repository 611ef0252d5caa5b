//! Sends notifications to systemd, as sd_notify(3) does. Without `NOTIFY_SOCKET`, nothing is sent.

use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// How long a send waits for room in systemd's queue.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// A message to systemd.
#[derive(Clone, Copy, Debug)]
pub enum Notice<'a> {
    /// A line for `systemctl status`.
    Status(&'a str),
    /// The node serves clients.
    Ready,
    /// The node does not hang.
    Alive,
    /// The process with this id serves from now on.
    MainProcess(u32),
    /// The node drains, and will end within this time.
    Stopping(Duration),
}

impl Notice<'_> {
    /// Sends the notice. A failure is logged.
    pub fn send(self) {
        if let Some(socket) = env::var_os("NOTIFY_SOCKET")
            && let Err(error) = send_to(&socket, &self.text())
        {
            tracing::warn!(%error, notice = ?self, "systemd cannot be told");
        }
    }

    fn text(self) -> String {
        match self {
            // A line break would begin another assignment.
            Self::Status(status) => format!("STATUS={}", status.replace(char::is_control, " ")),
            Self::Ready => "READY=1\nSTATUS=in service".into(),
            Self::Alive => "WATCHDOG=1".into(),
            Self::MainProcess(pid) => format!("MAINPID={pid}"),
            Self::Stopping(limit) => format!(
                "STOPPING=1\nSTATUS=draining\nEXTEND_TIMEOUT_USEC={}",
                limit.as_micros()
            ),
        }
    }
}

/// The unit's `WatchdogSec`. `WATCHDOG_PID` is ignored, because it still names the first process
/// after a restart.
pub fn watchdog_timeout() -> Option<Duration> {
    let micros = env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
    (micros > 0).then(|| Duration::from_micros(micros))
}

/// A `socket` that begins with `@` has an abstract name.
fn send_to(socket: &OsStr, message: &str) -> io::Result<usize> {
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(SEND_TIMEOUT))?;
    sender.send_to_addr(message.as_bytes(), &address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_one_assignment() {
        assert_eq!(Notice::Status("a\nMAINPID=1").text(), "STATUS=a MAINPID=1");
    }
}
