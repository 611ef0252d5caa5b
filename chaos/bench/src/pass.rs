//! A timed run over one way to the server, and the cost of a query in that run.

use std::thread;
use std::time::Duration;

use super::generator::{Done, Generator, Log, now};
use super::load::Load;
use super::perf::{self, Count};
use super::rig::Way;
use super::usage::{Cpu, Switches, family_seconds};

/// The figures that are compared between ways.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Measure {
    Cpu,
    Throughput,
    P50,
    P99,
    ServerCpu,
}

impl Measure {
    /// The measures that every comparison prints, and whose intervals end it.
    pub(crate) const ALL: [Self; 4] = [Self::Cpu, Self::Throughput, Self::P99, Self::ServerCpu];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Cpu => "CPU",
            Self::Throughput => "q/s",
            Self::P50 => "p50",
            Self::P99 => "p99",
            Self::ServerCpu => "server CPU",
        }
    }
}

/// The figures of one run. Costs are for one query, and NaN where they are unknown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pass {
    pub(crate) done: Done,
    /// The proxy's processor time, in microseconds.
    pub(crate) user: f64,
    pub(crate) system: f64,
    /// The database server's processor time, in microseconds.
    pub(crate) server: f64,
    /// The proxy's context switches.
    pub(crate) switches: f64,
    /// The proxy's system calls.
    pub(crate) syscalls: f64,
}

impl Pass {
    /// A run in which no process was watched.
    pub(crate) fn unmetered(done: Done) -> Self {
        Self {
            done,
            user: f64::NAN,
            system: f64::NAN,
            server: f64::NAN,
            switches: f64::NAN,
            syscalls: f64::NAN,
        }
    }

    /// A run between two readings.
    pub(crate) fn between(before: &Reading, after: &Reading, done: Done) -> Self {
        let micros = |seconds: f64| seconds / done.queries * 1e6;
        let mut pass = Self::unmetered(done);
        pass.server = micros(after.server - before.server);
        if let (Some(before), Some(after)) = (&before.proxy, &after.proxy) {
            let used = after.cpu.since(before.cpu);
            (pass.user, pass.system) = (micros(used.user), micros(used.system));
            pass.switches = after.switches.since(&before.switches) as f64 / done.queries;
        }
        pass
    }

    pub(crate) fn get(&self, measure: Measure) -> f64 {
        match measure {
            Measure::Cpu => self.user + self.system,
            Measure::Throughput => self.done.per_second,
            Measure::P50 => self.done.p50_ms,
            Measure::P99 => self.done.p99_ms,
            Measure::ServerCpu => self.server,
        }
    }
}

/// The counters of a way's processes at one moment. The kernel keeps them anyway.
pub(crate) struct Reading {
    proxy: Option<ProxyReading>,
    /// The server's processor time in seconds; NaN if the way names no server.
    server: f64,
    pub(crate) time: Duration,
}

struct ProxyReading {
    switches: Switches,
    cpu: Cpu,
}

impl Reading {
    pub(crate) fn of(way: &Way) -> anyhow::Result<Self> {
        // The proxy's processor time matters most, so it is read right before the clock.
        let server = way.server_pid.map_or(Ok(f64::NAN), family_seconds)?;
        let read = |pid| {
            anyhow::Ok(ProxyReading {
                switches: Switches::of(pid)?,
                cpu: Cpu::of(pid)?,
            })
        };
        Ok(Self {
            proxy: way.pid.map(read).transpose()?,
            server,
            time: now(),
        })
    }
}

/// Times a stretch from the middle of a run, so that neither logins nor logouts count.
///
/// A way's first run of a load waits for pools to fill. It also counts system calls, after the
/// timed stretch, because tracing makes each call slower.
pub(crate) fn measure(load: &Load, way: &Way, is_first: bool) -> anyhow::Result<Pass> {
    time(load.start(way)?, load, way, is_first)
}

/// Like [`measure`], with clients that have started.
pub(crate) fn time(
    generator: Generator,
    load: &Load,
    way: &Way,
    is_first: bool,
) -> anyhow::Result<Pass> {
    thread::sleep(lead_in(load.clients, is_first));
    let before = Reading::of(way)?;
    thread::sleep(Duration::from_secs_f64(load.seconds));
    let after = Reading::of(way)?;
    let count = way.pid.filter(|_| is_first).and_then(perf::syscalls);
    let log = generator.stop()?;
    Ok(Pass {
        syscalls: syscalls_each(count, &log),
        ..Pass::between(&before, &after, log.ended_in(before.time..after.time)?)
    })
}

/// The system calls for each query of the period of `count`; NaN without a count.
pub(crate) fn syscalls_each(count: Option<Count>, log: &Log) -> f64 {
    let each =
        |count: Count| Some(count.events as f64 / log.overlapping(count.period).ok()?.queries);
    count.and_then(each).unwrap_or(f64::NAN)
}

/// The untimed start of a run. A node takes some tenths of a second to adapt its workers to a load,
/// a new PostgreSQL backend takes milliseconds to fill its caches, and in a first run, a pooler
/// must also start the backends.
pub(crate) fn lead_in(clients: usize, is_first: bool) -> Duration {
    let client_ms = if is_first { 8 } else { 2 };
    Duration::from_millis((client_ms * clients as u64).max(400))
}
