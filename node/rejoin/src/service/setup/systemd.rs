//! Enables and starts the service's unit.

use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};

use crate::programs;

/// The service's unit for the database's `unit`.
pub(super) fn service_of(unit: &str) -> String {
    format!("quorumsql-rejoin@{unit}.service")
}

/// Checks that systemd runs, and knows the database's `unit` and the service's.
pub(super) fn require_units(unit: &str) -> anyhow::Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "run this command as root"
    );
    for name in [format!("{unit}.service"), service_of(unit)] {
        let state = systemctl(&["show", "--property=LoadState", "--value"], &name).context(
            "systemd does not answer. Without systemd, add --config, --start and --stop",
        )?;
        let state = state.trim();
        ensure!(state == "loaded", "the unit {name} is {state}");
    }
    Ok(())
}

/// Makes `service` run with its present files, now and after each boot. The database's own unit is
/// neither started nor stopped.
pub(super) fn start(
    service: &str,
    has_changed: bool,
    done: &mut Vec<String>,
) -> anyhow::Result<()> {
    let run = |verb| {
        systemctl(&[verb], service).with_context(|| {
            format!("the files are in place, but `systemctl {verb} {service}` has failed")
        })
    };
    run("enable")?;
    done.push(format!("enabled {service}"));
    let was_running = run("is-active").is_ok();
    if was_running && !has_changed {
        done.push("the agent runs already".into());
        return Ok(());
    }
    // The service reads its file only at its start.
    run("restart")?;
    run("is-active")?;
    let verb = if was_running { "restarted" } else { "started" };
    done.push(format!("{verb} the agent"));
    Ok(())
}

fn systemctl(arguments: &[&str], unit: &str) -> anyhow::Result<String> {
    let mut command = Command::new("systemctl");
    command.args(arguments).args(["--", unit]);
    programs::run(command.stdin(Stdio::null()))
}
