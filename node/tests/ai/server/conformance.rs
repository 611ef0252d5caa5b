//! The scenarios of the official conformance suite that fit a real server. The others ask for tools
//! with fixed names, or for parts of the protocol that are not offered.

use std::process::Command;

use super::{output_of, variable, with_variables};
use crate::lab::Lab;

const SCENARIOS: [&str; 6] = [
    "server-initialize",
    "ping",
    "tools-list",
    "resources-list",
    "prompts-list",
    "dns-rebinding-protection",
];

/// The suite sends no token. This adds one, and changes nothing else.
const FORWARDER: &str = "
const { TOKEN, NODE, PORT } = process.env, [host, port] = NODE.split(':');
require('http').createServer((request, response) => {
  const headers = { ...request.headers, authorization: `Bearer ${TOKEN}` };
  const options = { host, port, headers, servername: '', method: request.method, path: request.url };
  options.checkServerIdentity = (_, certificate) => require('tls').checkServerIdentity(host, certificate);
  request.pipe(require('https').request(options, (answer) => {
    response.writeHead(answer.statusCode, answer.headers);
    answer.pipe(response);
  }));
}).listen(PORT, '127.0.0.1', () => {
  require('child_process').spawn(process.execPath, process.argv.slice(1), { stdio: 'inherit' })
    .on('exit', (code) => process.exit(code ?? 1));
});";

pub(crate) fn check(lab: &mut Lab) {
    let programs = variable("QUORUMSQL_MCP");
    let port = quorumsql_harness::process::free_port();
    let origin = format!("http://127.0.0.1:{port}");
    let variables = [
        ("allowed_hosts", "127.0.0.1", ""),
        ("allowed_origins", &*origin, ""),
    ];
    let results = tempfile::tempdir().expect("a directory");
    with_variables(lab, &variables, || {
        for scenario in SCENARIOS {
            let mut node = Command::new("node");
            node.args([
                "-e",
                FORWARDER,
                &format!("{programs}/conformance/node_modules/.bin/conformance"),
            ])
            .args([
                "server",
                "--url",
                &format!("{origin}/mcp"),
                "--scenario",
                scenario,
            ])
            .envs([
                ("TOKEN", &lab.ann),
                ("NODE", &lab.address(1)),
                ("PORT", &port.to_string()),
            ])
            .env("NODE_EXTRA_CA_CERTS", lab.ca_file())
            .current_dir(&results);
            let report = output_of(&mut node, "");
            assert!(
                report.contains(", 0 failed") && !report.contains("Passed: 0/"),
                "{scenario}: {report}"
            );
        }
    });
}
