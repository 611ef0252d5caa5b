//! The MCP server: the protocol, the caps, the rules, and the tools on the proxy.

pub(crate) mod calls;
pub(crate) mod conformance;
pub(crate) mod hosts;
pub(crate) mod input;
pub(crate) mod proxy_tools;
pub(crate) mod sdks;

use std::io::Write as _;
use std::process::{Command, Stdio};

use crate::lab::Lab;

/// Runs a program to completion, and returns the output.
pub(crate) fn output_of(command: &mut Command, input: &str) -> String {
    let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = pipes
        .spawn()
        .expect("deploy/test --full installs the program");
    let mut stdin = child.stdin.take().expect("a pipe");
    stdin
        .write_all(input.as_bytes())
        .expect("the input is read");
    drop(stdin);
    let output = child.wait_with_output().expect("an end");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{:?}: {text}",
        command.get_program()
    );
    text
}

pub(crate) fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set; deploy/test sets it"))
}

/// Runs `check` while the variables `mcp-NAME` have other values: name, value, and the value afterwards.
fn with_variables(lab: &Lab, variables: &[(&str, &str, &str)], check: impl FnOnce()) {
    let load = |is_over: bool| {
        let set = |(name, during, after): &(&str, &str, &str)| {
            format!(
                "SET mcp-{name} = '{}'; ",
                if is_over { after } else { during }
            )
        };
        let statements: String = variables.iter().map(set).collect();
        lab.admin(1, &(statements + "LOAD MCP VARIABLES TO RUNTIME"));
    };
    load(false);
    check();
    load(true);
}

/// Adds an MCP user with the target `my` and more `columns`, and gives a token.
fn add_user(lab: &Lab, name: &str, columns: &str, values: &str) -> String {
    let insert = format!(
        "INSERT INTO mcp_users (name, targets, {columns}) VALUES ('{name}', 'my', {values})"
    );
    lab.admin(1, &format!("{insert}; LOAD MCP USERS TO RUNTIME"));
    lab.token(name)
}

fn remove_user(lab: &Lab, name: &str) {
    lab.admin(
        1,
        &format!("DELETE FROM mcp_users WHERE name = '{name}'; LOAD MCP USERS TO RUNTIME"),
    );
}
