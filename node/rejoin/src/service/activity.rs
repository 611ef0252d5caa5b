//! Tells a frozen server from one that is too busy to answer, such as in a long crash recovery.

use quorumsql_host::own_file;

/// The CPU time that a hung server's timers use during one question, in hundredths of a second.
const IDLE_TICKS: u64 = 5;

/// What a server's processes have done so far (proc_pid_stat(5), proc_pid_io(5)).
#[derive(Default)]
pub(super) struct Activity {
    ticks: u64,
    /// The processes with their counters of reads and writes, if the kernel keeps those.
    io: Vec<(i32, String)>,
    /// A signal or a debugger has stopped every process.
    pub(super) is_stopped: bool,
}

impl Activity {
    pub(super) fn of(processes: &[i32]) -> Self {
        let mut activity = Self {
            is_stopped: true,
            ..Self::default()
        };
        for &pid in processes {
            let read =
                |name| own_file::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
            activity.add(pid, &read("stat"), read("io"));
        }
        activity
    }

    fn add(&mut self, pid: i32, stat: &str, io: String) {
        // The program's name may hold anything. The state follows it, and later `utime` and `stime`.
        let (_, fields) = stat.rsplit_once(')').unwrap_or_default();
        let mut fields = fields.split_whitespace();
        self.is_stopped &= matches!(fields.next(), Some("T" | "t"));
        let times = fields.skip(10).take(2);
        self.ticks += times
            .filter_map(|time| time.parse::<u64>().ok())
            .sum::<u64>();
        self.io.push((pid, io));
    }

    /// Whether the same processes have neither read, written nor computed since `earlier`.
    pub(super) fn is_idle_since(&self, earlier: &Self) -> bool {
        self.io == earlier.io && self.ticks <= earlier.ticks + IDLE_TICKS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_computes_or_reads_is_not_idle() {
        let sample = |pid, ticks: u64, io: &str| {
            let mut activity = Activity::default();
            let stat = format!("{pid} (a) b) S 1 1 1 0 -1 0 0 0 0 0 {ticks} 7 900 900");
            activity.add(pid, &stat, io.into());
            activity
        };
        let before = sample(9, 100, "rchar: 1");
        assert!(sample(9, 102, "rchar: 1").is_idle_since(&before));
        assert!(!sample(9, 150, "rchar: 1").is_idle_since(&before));
        assert!(!sample(9, 100, "rchar: 2").is_idle_since(&before));
        assert!(!sample(10, 0, "rchar: 1").is_idle_since(&before));
    }
}
