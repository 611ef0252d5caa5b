//! Counts system calls and other events of a process with `perf stat`.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process};

use super::generator::now;

const SYSCALL: &str = "raw_syscalls:sys_enter";
const LENGTH: Duration = Duration::from_millis(300);

/// The events within a period.
pub(crate) struct Count {
    pub(crate) events: u64,
    pub(crate) period: Range<Duration>,
}

/// Counts system calls for a moment. The first failure is reported, and no later call tries again.
pub(crate) fn syscalls(pid: u32) -> Option<Count> {
    static HAS_FAILED: AtomicBool = AtomicBool::new(false);
    if HAS_FAILED.load(Relaxed) {
        return None;
    }
    let report = |error: &anyhow::Error| {
        println!("system calls are left out: {error:#}");
        HAS_FAILED.store(true, Relaxed);
    };
    let wait = || {
        thread::sleep(LENGTH);
        Ok(())
    };
    count(SYSCALL, &format!("--pid={pid}"), wait)
        .inspect_err(report)
        .ok()
}

/// Whether perf is installed, and this machine has the event.
pub(crate) fn can_count(event: &str) -> bool {
    let trial = Command::new("perf")
        .args(["stat", "-x,", "-e", event, "true"])
        .output();
    trial.is_ok_and(|output| parse(&String::from_utf8_lossy(&output.stderr), event) > Some(0))
}

/// Counts an event while `work` runs. `target` is perf's option `--pid` or `--tid`.
pub(crate) fn count(
    event: &str,
    target: &str,
    work: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<Count> {
    let mut perf = Command::new("perf")
        .args(["stat", "-x,", "-e", event, target])
        .args(["--delay=-1", "--control=fd:0,1"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("cannot start perf, which Debian has in the package linux-perf")?;
    let period = enable_during(&mut perf, work);
    kill_process(Pid::from_child(&perf), Signal::INT)?;
    // Waiting would close the control pipe, and perf is to end by the signal alone.
    let _control = perf.stdin.take();
    let output = perf.wait_with_output()?;
    let text = String::from_utf8_lossy(&output.stderr);
    let events = parse(&text, event).with_context(|| format!("perf says: {}", text.trim()))?;
    Ok(Count {
        events,
        period: period?,
    })
}

/// Switches the counter on and off, which leaves perf's own start and end out of the period.
fn enable_during(
    perf: &mut Child,
    work: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<Range<Duration>> {
    let commands = perf.stdin.as_mut().context("perf has no input")?;
    let mut answers = BufReader::new(perf.stdout.as_mut().context("perf has no output")?);
    let mut send = |command: &[u8]| {
        commands.write_all(command)?;
        answers.read_line(&mut String::new())?;
        io::Result::Ok(now())
    };
    let start = send(b"enable\n")?;
    work()?;
    Ok(start..send(b"disable\n")?)
}

/// Finds the count in the output of `perf stat -x,`.
fn parse(text: &str, event: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.contains(event))?;
    line.split(',').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_counted_event_has_a_count() {
        let counted = "Events enabled\n2914,,raw_syscalls:sys_enter,1530421,100.00,,\n";
        assert_eq!(parse(counted, SYSCALL), Some(2914));
        for refused in [
            "<not counted>,,raw_syscalls:sys_enter,0,100.00,,",
            "event syntax error: 'raw_syscalls:sys_enter'",
            "Access to performance monitoring and observability operations is limited.",
        ] {
            assert_eq!(parse(refused, SYSCALL), None, "{refused}");
        }
    }
}
