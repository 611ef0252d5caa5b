//! The thread in which a proxy serves its sessions, as Linux shows it in `/proc`.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use anyhow::Context as _;
use quorumsql_harness::own_file;
use quorumsql_harness::wait::PATIENCE;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_settime};

/// The pause between two looks at a busy worker. The harness's waits pause for milliseconds, which
/// is many times what a worker needs for one read.
const PAUSE: Duration = Duration::from_micros(20);

/// A proxy's only worker, by the kernel's ids.
#[derive(Clone, Copy, Debug)]
pub(super) struct Worker {
    pub(super) pid: u32,
    pub(super) thread: u32,
}

impl Worker {
    pub(super) fn of_node(pid: u32) -> anyhow::Result<Self> {
        let is_worker = |thread: &fs::DirEntry| {
            let name = own_file::read_to_string(thread.path().join("comm"));
            name.is_ok_and(|name| name == "worker-0\n")
        };
        let mut threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
        let worker = threads.find(is_worker).context("the node has no worker")?;
        let thread = worker.file_name().to_string_lossy().parse()?;
        Ok(Self { pid, thread })
    }

    pub(super) fn main_thread(pid: u32) -> Self {
        Self { pid, thread: pid }
    }

    /// Waits until the worker sleeps in epoll, and so has handled all its input.
    pub(super) fn wait_until_idle(self) -> io::Result<()> {
        // The file names the kernel's function in which a thread sleeps: `ep_poll`, or
        // `do_epoll_wait` where the former is inlined.
        let file = format!("/proc/{}/task/{}/wchan", self.pid, self.thread);
        let start = Instant::now();
        while !own_file::read_to_string(&file)?.contains("poll") {
            if start.elapsed() > PATIENCE {
                return Err(io::Error::other(format!("{file} never shows epoll")));
            }
            thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Disarms the timerfd that makes a node's worker tick. The cost of ticks grows with the time
    /// that the requests take, and so with the machine's load. No deadline expires afterwards.
    pub(super) fn stop_ticks(self) -> anyhow::Result<()> {
        let pid = Pid::from_raw(self.pid.try_into()?).context("the node has no id")?;
        let process = pidfd_open(pid, PidfdFlags::empty())?;
        let is_timer = |entry: &fs::DirEntry| {
            fs::read_link(entry.path()).is_ok_and(|link| link == Path::new("anon_inode:[timerfd]"))
        };
        let descriptors = fs::read_dir(format!("/proc/{}/fd", self.pid))?.flatten();
        let timers = Vec::from_iter(descriptors.filter(is_timer));
        anyhow::ensure!(!timers.is_empty(), "the node has no timerfd");
        let never = Itimerspec {
            it_interval: Timespec::default(),
            it_value: Timespec::default(),
        };
        for entry in timers {
            let number = entry.file_name().to_string_lossy().parse()?;
            let timer = pidfd_getfd(&process, number, PidfdGetfdFlags::empty()).context(
                "cannot reach the node's timer, which needs the right to trace the node",
            )?;
            timerfd_settime(timer, TimerfdTimerFlags::empty(), &never)?;
        }
        Ok(())
    }
}
