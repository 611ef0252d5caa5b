//! What `deploy/demo` and `deploy/test` do to the machine that runs them.

use quorumsql_harness::cluster::binary;

use crate::machine::{Workspace, quote, script};
use crate::pages::repository;
use crate::sandbox::sandboxed;

/// Runs a script of the folder `scripts` in a sandbox, beside a copy of `deploy`.
fn run_beside_deploy(name: &str) {
    sandboxed(|| {
        let workspace = Workspace::new();
        let [repository, program] =
            [repository(), binary()].map(|path| quote(&path.to_string_lossy()));
        workspace.shell(&script("overlays"));
        workspace.shell(&format!(
            "cp -a {repository}/deploy .; repository={repository} program={program}\n{}",
            script(name)
        ));
    });
}

#[test]
fn packages_are_only_added_and_their_services_stay_off() {
    run_beside_deploy("apt");
}

#[test]
fn an_ordinary_user_runs_the_demo_and_reads_the_help() {
    run_beside_deploy("ordinary-user");
}

#[test]
fn the_first_tier_names_what_an_ordinary_user_cannot_run_and_ci_fails_for_it() {
    run_beside_deploy("skips");
}

#[test]
fn a_long_run_repeats_only_what_has_not_passed() {
    let deploy = quote(&repository().join("deploy").to_string_lossy());
    Workspace::new().shell(&format!("deploy={deploy}\n{}", script("resume")));
}
