//! The Compose lab, as `docker-compose config` reads it. Every service but Grafana is run.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumsql_harness::process::{Process, run};
use quorumsql_harness::wait::wait_for;
use serde_json::Value;

use crate::LIMIT;
use crate::containers::{Container, Image, Mount, Network, VOLUMES, items, publish, text, words};
use crate::machine::{Workspace, on_own_machine, script};
use crate::pages::repository;

struct Lab<'a> {
    workspace: &'a Workspace,
    image: Image,
    services: BTreeMap<String, Value>,
    running: BTreeMap<String, (Container, Process)>,
}

impl Lab<'_> {
    fn container(&self, name: &str) -> Container {
        let service = &self.services[name];
        let mut container = match words(&service["entrypoint"]) {
            None => self.image.container(name, &service["command"]),
            Some(command) => Container {
                name: name.into(),
                user: service["user"].as_str().unwrap_or("nobody").into(),
                command,
                ..Container::default()
            },
        };
        container.read_only = service["read_only"] == true;
        for (key, value) in service["environment"].as_object().into_iter().flatten() {
            container.environment.push(format!("{key}={}", text(value)));
        }
        for volume in items(&service["volumes"]) {
            let mut source = text(&volume["source"]).to_owned();
            // A new volume gets the owner that the mount point has in the image.
            if volume["type"] == "volume" {
                source = format!("{VOLUMES}/{source}");
                let owner = &container.user;
                let create = format!("mkdir {source}; chown {owner} {source}");
                self.workspace.shell(&create);
            }
            container.mounts.push(Mount {
                source,
                target: text(&volume["target"]).into(),
                read_only: volume["read_only"] == true,
            });
        }
        for target in items(&service["tmpfs"]) {
            let source = format!("{VOLUMES}/{name}-tmpfs{}", text(target));
            self.workspace.shell(&format!("mkdir -pm 1777 {source}"));
            container.mounts.push(Mount {
                source,
                target: text(target).into(),
                read_only: false,
            });
        }
        container
    }

    fn number(&self, name: &str) -> u8 {
        let mut numbered = self.services.keys().zip(1..);
        numbered.find(|(other, _)| *other == name).expect(name).1
    }

    /// Starts a service after the services that it depends on.
    fn up(&mut self, name: &str) {
        if self.running.contains_key(name) {
            return;
        }
        let service = self.services[name].clone();
        let needs = service["depends_on"].as_object().into_iter().flatten();
        needs.clone().for_each(|(other, _)| self.up(other));
        needs.for_each(|(other, need)| self.meet(other, text(&need["condition"])));
        let network = match service["network_mode"].as_str() {
            Some(mode) => {
                Network::Shared(self.running[mode.trim_start_matches("service:")].1.pid())
            }
            None => Network::Own(self.number(name)),
        };
        let container = self.container(name);
        let process = container.start(self.workspace, &network);
        self.running.insert(name.into(), (container, process));
    }

    fn meet(&mut self, name: &str, condition: &str) {
        let (container, process) = self.running.get_mut(name).expect(name);
        match condition {
            "service_started" => {}
            "service_completed_successfully" => {
                assert_eq!(process.wait_exit(LIMIT), Some(0), "{}", process.output());
            }
            "service_healthy" => {
                let check = words(&self.services[name]["healthcheck"]["test"]).map_or_else(
                    || self.image.command("HEALTHCHECK"),
                    |test| test[1..].to_vec(),
                );
                wait_for(name, LIMIT, || {
                    assert!(process.running(), "{}", process.output());
                    container.exec(self.workspace, process, &check).ok()
                });
            }
            other => panic!("{other} is unknown"),
        }
    }
}

fn seconds(value: &Value) -> Duration {
    Duration::from_secs(text(value).trim_end_matches('s').parse().expect("seconds"))
}

#[test]
fn the_services_of_the_lab_form_a_working_cluster() {
    on_own_machine(|workspace| {
        workspace.shell(&script("servers"));
        let file = repository().join("deploy/compose/compose.yaml");
        let file = file.display().to_string();
        let project = run(&["docker-compose", "-f", &file, "config", "--format", "json"]);
        let project: Value = serde_json::from_str(&project).expect("JSON");
        let mut lab = Lab {
            workspace,
            image: Image::build(workspace),
            services: serde_json::from_value(project["services"].clone()).expect("services"),
            running: BTreeMap::new(),
        };
        for (name, service) in &lab.services {
            publish(name, lab.number(name));
            for volume in items(&service["volumes"]) {
                let is_there = std::fs::exists(text(&volume["source"])).unwrap_or(false);
                assert!(volume["type"] == "volume" || is_there, "{volume}");
            }
        }
        let node = &lab.services["node1"];
        let drain: Duration = ["INITIAL_WAIT", "IDLE_SPREAD", "TRANSACTIONS"]
            .map(|key| seconds(&node["environment"][format!("QUORUMSQL_DRAIN__{key}")]))
            .iter()
            .sum();
        assert!(drain + Duration::from_secs(15) <= seconds(&node["stop_grace_period"]));

        workspace.shell(
            r#"cp "$QUORUMSQL_TOXIPROXY" /usr/local/bin/toxiproxy; cp "$QUORUMSQL_DEBIAN_ROOT/usr/bin/prometheus" /usr/local/bin"#,
        );
        for name in ["prometheus", "haproxy"] {
            lab.up(name);
        }
        assert_eq!(lab.running.len(), lab.services.len() - 1);
        if let Err(output) = workspace.run(&[], &script("lab")) {
            let logs = lab.running.values().map(|(_, process)| process.output());
            panic!("{}\n{output}", logs.collect::<String>());
        }
        for (_, process) in lab.running.values_mut() {
            process.kill();
        }
    });
}
