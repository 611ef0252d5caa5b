//! The processor time, context switches and resident memory of a process, from the process clock
//! and /proc (proc(5)).

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs;
use std::time::Duration;

use anyhow::Context as _;
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use quorumsql_harness::own_file;

/// Ticks a second in /proc: `USER_HZ`, the same on all architectures that we build for (time(7)).
const TICKS: f64 = 100.0;
/// Fields of `/proc/PID/stat`, counted from 1.
const USER_TIME: usize = 14;
const TIMES_OF_ENDED_CHILDREN: [usize; 2] = [16, 17];

/// The processor time of all threads of a process, in seconds. The total is exact to the
/// nanosecond; the kernel only samples the split into user and system time.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct Cpu {
    pub(crate) user: f64,
    pub(crate) system: f64,
}

impl Cpu {
    /// The time that the process has used since the start.
    pub(crate) fn of(pid: u32) -> anyhow::Result<Self> {
        let stat = own_file::read_to_string(format!("/proc/{pid}/stat"))
            .with_context(|| format!("process {pid} has ended"))?;
        let user = stat_seconds(&stat, USER_TIME)
            .with_context(|| format!("/proc/{pid}/stat is not understood: {stat}"))?;
        let system = clock_seconds(pid)? - user;
        Ok(Self { user, system })
    }

    /// The time used since `before`.
    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            user: self.user - before.user,
            system: self.system - before.system,
        }
    }

    /// The sum of user and system time.
    pub(crate) fn total(self) -> f64 {
        self.user + self.system
    }
}

fn clock_seconds(pid: u32) -> anyhow::Result<f64> {
    let clock = clock_getcpuclockid(Pid::from_raw(pid.try_into()?))?;
    Ok(Duration::from(clock.now()?).as_secs_f64())
}

/// A field of `/proc/PID/stat` that counts ticks. Field 2, the name, may hold blanks and brackets.
fn stat_seconds(stat: &str, field: usize) -> Option<f64> {
    let (_, fields) = stat.rsplit_once(')')?;
    let ticks = fields.split_ascii_whitespace().nth(field - 3)?;
    Some(ticks.parse::<f64>().ok()? / TICKS)
}

/// The processes that the first thread of `pid` has started.
pub(crate) fn children(pid: u32) -> Vec<u32> {
    let list = own_file::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    let list = list.unwrap_or_default();
    let pids = list.split_ascii_whitespace().map(str::parse);
    pids.flatten().collect()
}

/// The processor seconds of a process and all children, including children that have ended.
pub(crate) fn family_seconds(pid: u32) -> anyhow::Result<f64> {
    let stat = own_file::read_to_string(format!("/proc/{pid}/stat"))
        .with_context(|| format!("process {pid} has ended"))?;
    let ended = TIMES_OF_ENDED_CHILDREN.map(|field| stat_seconds(&stat, field));
    let living = children(pid).into_iter().flat_map(clock_seconds);
    Ok(clock_seconds(pid)? + ended.into_iter().flatten().chain(living).sum::<f64>())
}

/// The context switches of each thread of a process, voluntary or not.
#[derive(Debug)]
pub(crate) struct Switches(HashMap<OsString, u64>);

impl Switches {
    pub(crate) fn of(pid: u32) -> anyhow::Result<Self> {
        let threads = fs::read_dir(format!("/proc/{pid}/task"))
            .with_context(|| format!("process {pid} has ended"))?;
        let count = |thread: fs::DirEntry| {
            let status = own_file::read_to_string(thread.path().join("status")).ok()?;
            Some((thread.file_name(), parse_switches(&status)))
        };
        Ok(Self(threads.flatten().filter_map(count).collect()))
    }

    /// The switches since `before`, without threads that have ended meanwhile.
    pub(crate) fn since(&self, before: &Self) -> u64 {
        let earlier = |thread| before.0.get(thread).copied().unwrap_or_default();
        (self.0.iter())
            .map(|(thread, count)| count.saturating_sub(earlier(thread)))
            .sum()
    }
}

fn parse_switches(status: &str) -> u64 {
    let counts = status.split("voluntary_ctxt_switches:").skip(1);
    counts
        .filter_map(|rest| rest.split_ascii_whitespace().next()?.parse::<u64>().ok())
        .sum()
}

/// Percent of a core that each process takes during the next `interval`.
pub(crate) async fn core_shares(pids: &[u32], interval: Duration) -> anyhow::Result<Vec<f64>> {
    let before = pids
        .iter()
        .map(|pid| Cpu::of(*pid))
        .collect::<anyhow::Result<Vec<_>>>()?;
    tokio::time::sleep(interval).await; // the interval that is measured
    let share = |(pid, before): (&u32, Cpu)| {
        let used = Cpu::of(*pid)?.since(before).total();
        Ok(used / interval.as_secs_f64() * 100.0)
    };
    pids.iter().zip(before).map(share).collect()
}

/// Resident memory in KiB.
pub(crate) fn rss(pid: u32) -> anyhow::Result<f64> {
    memory(pid, "VmRSS:")
}

/// Resident memory without pages of files, in KiB.
pub(crate) fn anonymous_rss(pid: u32) -> anyhow::Result<f64> {
    memory(pid, "RssAnon:")
}

fn memory(pid: u32, label: &str) -> anyhow::Result<f64> {
    let status = own_file::read_to_string(format!("/proc/{pid}/status"))
        .with_context(|| format!("process {pid} has ended"))?;
    parse_memory(&status, label).with_context(|| format!("/proc/{pid}/status has no {label}"))
}

fn parse_memory(status: &str, label: &str) -> Option<f64> {
    let line = status.lines().find_map(|line| line.strip_prefix(label))?;
    line.split_ascii_whitespace().next()?.parse().ok()
}

/// Returns the resident memory once the change within a second is below 128 KiB; freed memory has
/// then gone back to the kernel. Waits at most 15 seconds.
pub(crate) async fn settled_rss(pid: u32) -> anyhow::Result<f64> {
    let mut before = rss(pid)?;
    for _ in 0..15 {
        tokio::time::sleep(Duration::from_secs(1)).await; // the interval over which it is to be steady
        let now = rss(pid)?;
        if (now - before).abs() < 128.0 {
            return Ok(now);
        }
        before = now;
    }
    Ok(before)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_time_is_found_behind_any_name() {
        let rest = "S 1 2 3 4 5 6 7 8 9 10 250 75 0 0 20 0 5 0 100";
        for name in ["haproxy", "a b", "odd) (name"] {
            assert_eq!(
                stat_seconds(&format!("42 ({name}) {rest}"), USER_TIME),
                Some(2.5),
                "{name}"
            );
        }
        for broken in [
            "",
            "42 (x",
            "42 (x) S 1 2",
            "42 (x) S 1 2 3 4 5 6 7 8 9 10 many 75",
        ] {
            assert_eq!(stat_seconds(broken, USER_TIME), None, "{broken}");
        }
        let before = Cpu {
            user: 1.0,
            system: 2.0,
        };
        let after = Cpu {
            user: 1.5,
            system: 4.0,
        };
        assert_eq!(after.since(before).total(), 2.5);
    }

    #[test]
    fn switches_of_both_kinds_count_for_the_threads_that_live() {
        let status = "Name:\tx\nvoluntary_ctxt_switches:\t30\nnonvoluntary_ctxt_switches:\t4\n";
        assert_eq!(parse_switches(status), 34);
        let before = Switches([("1".into(), 10), ("2".into(), 500)].into());
        let after = Switches([("1".into(), 15), ("3".into(), 2)].into());
        assert_eq!(after.since(&before), 7);
    }

    #[test]
    fn resident_memory_is_the_line_of_that_name() {
        assert_eq!(
            parse_memory(
                "VmHWM:\t   99 kB\nVmRSS:\t  2048 kB\nRssAnon:\t 1 kB\n",
                "VmRSS:"
            ),
            Some(2048.0)
        );
        assert_eq!(parse_memory("VmHWM:\t   99 kB\n", "VmRSS:"), None);
    }

    #[test]
    fn this_process_has_both() {
        let own = std::process::id();
        assert!(Cpu::of(own).unwrap().total() >= 0.0 && rss(own).unwrap() > 100.0);
        assert!(Cpu::of(u32::MAX).is_err());
    }
}
