//! Passes messages and descriptors between a process and its child, over a socket pair that is the
//! child's standard input. The child is the node's successor or the AI worker.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use parking_lot::Mutex;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{io::Interest, net::UnixStream};

/// The processes exchange messages many times a second, so a process that is silent this long is
/// hung.
pub const SILENCE: Duration = Duration::from_secs(10);
const MAX_MESSAGE: usize = 128 * 1024;
/// Room for as many descriptors as Linux passes in one message.
const DESCRIPTOR_SPACE: usize = rustix::cmsg_space!(ScmRights(253));

/// The listeners of MCP or of the console, each with its address. They are opened and closed while
/// the node runs, and pass to a child.
pub type LentSockets = Arc<Mutex<Vec<(String, OwnedFd)>>>;

/// One end of the socket pair. The socket preserves message boundaries; `UnixStream` serves only to
/// wait for a message.
pub struct Channel(UnixStream);

impl Channel {
    /// Returns the parent's end, and the child's standard input.
    pub fn pair() -> io::Result<(Self, OwnedFd)> {
        let (ours, theirs) = socketpair(
            AddressFamily::UNIX,
            SocketType::SEQPACKET,
            SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
            None,
        )?;
        Ok((Self(UnixStream::from_std(ours.into())?), theirs))
    }

    /// The child's end.
    pub fn from_stdin() -> io::Result<Self> {
        Ok(Self(UnixStream::from_std(
            io::stdin().as_fd().try_clone_to_owned()?.into(),
        )?))
    }

    /// Sends a message. Never needs to wait, because the two processes take turns.
    pub fn send(
        &self,
        message: &impl Serialize,
        descriptors: &[BorrowedFd<'_>],
    ) -> anyhow::Result<()> {
        let mut space = [MaybeUninit::uninit(); DESCRIPTOR_SPACE];
        let mut control = SendAncillaryBuffer::new(&mut space);
        anyhow::ensure!(
            control.push(SendAncillaryMessage::ScmRights(descriptors)),
            "too many listeners"
        );
        let sent = sendmsg(
            &self.0,
            &[IoSlice::new(&serde_json::to_vec(message)?)],
            &mut control,
            SendFlags::NOSIGNAL,
        );
        sent.map(drop).context("it has ended")
    }

    /// Waits for the next message and its descriptors, for at most `limit`.
    pub async fn receive<T: DeserializeOwned>(
        &self,
        limit: Duration,
    ) -> anyhow::Result<(T, Vec<OwnedFd>)> {
        let mut bytes = vec![0; MAX_MESSAGE];
        let mut descriptors = Vec::new();
        let read = self.0.async_io(Interest::READABLE, || {
            let mut space = [MaybeUninit::uninit(); DESCRIPTOR_SPACE];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let received = recvmsg(
                &self.0,
                &mut [IoSliceMut::new(&mut bytes)],
                &mut control,
                RecvFlags::CMSG_CLOEXEC,
            )?;
            if let Some(RecvAncillaryMessage::ScmRights(passed)) = control.drain().next() {
                descriptors.extend(passed);
            }
            Ok(received.bytes)
        });
        let read = tokio::time::timeout(limit, read)
            .await
            .with_context(|| format!("it has said nothing for {} s", limit.as_secs()))?;
        let length = read
            .ok()
            .filter(|length| *length > 0)
            .context("it has ended")?;
        Ok((serde_json::from_slice(&bytes[..length])?, descriptors))
    }
}

/// Reads a message that the parent has sent before it started this process. Needs no runtime.
pub fn first_message<T: DeserializeOwned>() -> anyhow::Result<T> {
    let mut bytes = vec![0; MAX_MESSAGE];
    let length = rustix::io::read(io::stdin(), &mut bytes[..])?;
    Ok(serde_json::from_slice(&bytes[..length])?)
}
