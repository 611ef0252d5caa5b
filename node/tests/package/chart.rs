//! The Helm chart as rendered by `helm`. The pods run with the chart's files, users and probes.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use quorumsql_harness::process::{Process, Signal, python_program, run};
use quorumsql_harness::wait::{contains, wait_for};
use quorumsql_store::tables::{Schema, VariableKind};
use serde_json::Value;

use crate::LIMIT;
use crate::containers::{Container, Image, Mount, Network, VOLUMES, items, publish, text, words};
use crate::machine::{Workspace, on_own_machine, quote};
use crate::pages::repository;

const YAML_TO_JSON: &str =
    "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(sys.argv[1]))))";

/// The output of helm, or the error.
fn helm(verb: &str, values: &str) -> Result<String, String> {
    let output = Command::new("helm")
        .args(verb.split(' '))
        .arg(repository().join("deploy/helm/quorumsql"))
        .args(["--namespace", "shop", "--set", values])
        .output()
        .expect("deploy/test --full installs helm");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() {
        Ok(said)
    } else {
        Err(said)
    }
}

struct Release(Vec<Value>);

impl Release {
    fn render(values: &str) -> Self {
        let values = format!("image.repository=quorumsql,{values}");
        helm("lint --strict", &values).expect("helm lint");
        let yaml = helm("template db", &values).expect("helm template");
        let python = python_program();
        Self(serde_json::from_str(&run(&[&python, "-c", YAML_TO_JSON, &yaml])).expect("JSON"))
    }

    fn object(&self, kind: &str, name: &Value) -> &Value {
        let is_it = |object: &&Value| object["kind"] == kind && object["metadata"]["name"] == *name;
        self.0.iter().find(is_it).expect(kind)
    }

    fn set(&self) -> &Value {
        &self.object("StatefulSet", &"db-quorumsql".into())["spec"]
    }

    fn pod(&self) -> &Value {
        &self.set()["template"]["spec"]
    }

    fn user(&self) -> String {
        let security = &self.pod()["securityContext"];
        format!("{}:{}", security["runAsUser"], security["runAsGroup"])
    }

    /// Makes a volume of the pod `name` as the kubelet does: it belongs to root and to the `fsGroup`.
    fn volume(&self, workspace: &Workspace, name: &str, volume: &Value) -> String {
        let directory = format!("{VOLUMES}/{name}/{}", text(volume));
        if fs::exists(&directory).expect("a directory") {
            return directory;
        }
        fs::create_dir_all(&directory).expect("a directory");
        let declared = [&self.pod()["volumes"], &self.set()["volumeClaimTemplates"]];
        let is_it = |one: &&Value| one["name"] == *volume || one["metadata"]["name"] == *volume;
        let source = declared.into_iter().flat_map(items).find(is_it);
        let source = source.expect("a volume");
        for (kind, object) in [
            ("ConfigMap", &source["configMap"]["name"]),
            ("Secret", &source["secret"]["secretName"]),
        ] {
            if object.is_null() {
                continue;
            }
            for (file, content) in self.object(kind, object)["data"].as_object().expect("data") {
                let content = match kind {
                    "Secret" => base64::engine::general_purpose::STANDARD.decode(text(content)),
                    _ => Ok(text(content).into()),
                };
                fs::write(format!("{directory}/{file}"), content.expect("base64")).expect(file);
            }
        }
        let mode = source["secret"]["defaultMode"].as_u64().unwrap_or(0o644);
        let group = &self.pod()["securityContext"]["fsGroup"];
        workspace.shell(&format!(
            "chgrp -R {group} {directory}; chmod -R {mode:o} {directory}; chmod 2775 {directory}"
        ));
        directory
    }

    /// Starts a pod at 10.0.0.`number`, and points the pod's name there.
    fn start(&self, workspace: &Workspace, image: &Image, ordinal: u8, number: u8) -> Pod {
        let name = format!("db-quorumsql-{ordinal}");
        let service = &self.set()["serviceName"];
        assert_eq!(
            self.object("Service", service)["spec"]["publishNotReadyAddresses"],
            true
        );
        publish(
            &format!("{name}.{}.shop.svc.cluster.local", text(service)),
            number,
        );
        let (code, output) = self.prepare(workspace, image, ordinal);
        assert_eq!(code, Some(0), "{output}");
        let [container, helper] =
            [0, 1].map(|at| self.container(workspace, image, &name, &self.pod()["containers"][at]));
        let process = container.start(workspace, &Network::Own(number));
        let configure = helper.start(workspace, &Network::Shared(process.pid()));
        Pod {
            container,
            process,
            configure: (helper, configure),
            number,
        }
    }

    /// Runs a pod's init container, and returns its exit code and its output.
    fn prepare(&self, workspace: &Workspace, image: &Image, ordinal: u8) -> (Option<i32>, String) {
        let name = format!("db-quorumsql-{ordinal}");
        let container = self.container(workspace, image, &name, &self.pod()["initContainers"][0]);
        // The network of the test, from which the other pods can be reached.
        let mut process = container.start(workspace, &Network::Shared(1));
        (process.wait_exit(LIMIT), process.output())
    }

    /// Runs the hook with the configuration of `pod`. In place of Kubernetes, a `curl` answers
    /// with the last line that the pod's container `configure` has written.
    fn check(&self, workspace: &Workspace, image: &Image, pod: &Pod) -> (Option<i32>, String) {
        let hook = self.object("Pod", &"db-quorumsql-check".into());
        let spec = &hook["spec"]["containers"][0];
        let account = format!("{VOLUMES}/account");
        let log = pod.configure.1.output();
        let answer = format!(
            "#!/bin/sh\necho {}",
            quote(log.lines().last().expect("a line"))
        );
        workspace.shell(&format!(
            "mkdir -p {account}; cd {account}; touch token namespace; printf %s {} >curl; chmod -R 755 .",
            quote(&answer)
        ));
        let mut container = image.container("check", &Value::Null);
        container.command = words(&spec["command"]).expect("a command");
        container.user = self.user();
        let target = "/run/secrets/kubernetes.io/serviceaccount";
        container
            .environment
            .push(format!("PATH={target}:/usr/bin"));
        for variable in items(&spec["env"]) {
            let key = text(&variable["name"]);
            let value = text(&variable["value"]);
            container.environment.push(format!("{key}={value}"));
        }
        container.mounts.push(Mount {
            source: account,
            target: target.into(),
            read_only: true,
        });
        for mount in items(&spec["volumeMounts"]) {
            container.mounts.push(Mount {
                source: self.volume(workspace, &pod.container.name, &mount["name"]),
                target: text(&mount["mountPath"]).into(),
                read_only: true,
            });
        }
        let mut process = container.start(workspace, &Network::Shared(1));
        (process.wait_exit(LIMIT), process.output())
    }

    fn container(
        &self,
        workspace: &Workspace,
        image: &Image,
        name: &str,
        spec: &Value,
    ) -> Container {
        let mut container = image.container(name, &spec["args"]);
        if let Some(command) = words(&spec["command"]) {
            container.command = command;
        }
        container.user = self.user();
        container.read_only = spec["securityContext"]["readOnlyRootFilesystem"] == true;
        let [own_name, others @ ..] = items(&spec["env"]) else {
            panic!("no environment");
        };
        assert_eq!(
            own_name["valueFrom"]["fieldRef"]["fieldPath"],
            "metadata.name"
        );
        for variable in others {
            let reference = format!("$({})", text(&own_name["name"]));
            let key = text(&variable["name"]);
            let value = text(&variable["value"]);
            container
                .environment
                .push(format!("{key}={}", value.replace(&reference, name)));
        }
        for mount in items(&spec["volumeMounts"]) {
            container.mounts.push(Mount {
                source: self.volume(workspace, name, &mount["name"]),
                target: text(&mount["mountPath"]).into(),
                read_only: mount["readOnly"] == true,
            });
        }
        container
    }

    fn passes(&self, pod: &Pod, probe: &str) -> bool {
        let spec = &self.pod()["containers"][0];
        let get = &spec[probe]["httpGet"];
        let port = items(&spec["ports"])
            .iter()
            .find(|port| port["name"] == get["port"]);
        let port = &port.expect("a port")["containerPort"];
        let path = text(&get["path"]);
        let url = format!("http://10.0.0.{}:{port}{path}", pod.number);
        let curl = Command::new("curl").args(["-sf", "-m", "5", &url]).output();
        curl.expect("curl").status.success()
    }

    fn await_probes(&self, workspace: &Workspace, pod: &mut Pod) {
        for probe in ["startupProbe", "readinessProbe", "livenessProbe"] {
            wait_for(probe, LIMIT, || {
                assert!(pod.process.running(), "{}", pod.process.output());
                self.passes(pod, probe)
            });
        }
        let probe = words(&self.pod()["containers"][1]["startupProbe"]["exec"]["command"]);
        let probe = probe.expect("a command");
        let (container, process) = &mut pod.configure;
        wait_for("the configuration", LIMIT, || {
            assert!(process.running(), "{}", process.output());
            container.exec(workspace, process, &probe).ok()
        });
    }
}

struct Pod {
    container: Container,
    process: Process,
    /// The container that applies the configuration.
    configure: (Container, Process),
    number: u8,
}

impl Pod {
    /// Waits until the last line of the container `configure` has `state`.
    fn await_state(&self, state: &str) {
        wait_for(state, LIMIT, || {
            let log = self.configure.1.output();
            contains(log.lines().last().unwrap_or_default().to_owned(), state)
        });
    }

    /// Repeats `ctl` in the form of the chart's notes, until the pipeline succeeds.
    fn await_ctl(&self, workspace: &Workspace, before: &str, after: &str) {
        let script = format!(
            "until {before} quorumsql ctl --config /etc/quorumsql/quorumsql.toml {after}; do sleep 0.2; done"
        );
        let command = ["sh".into(), "-c".into(), script];
        if let Err(output) = self.container.exec(workspace, &self.process, &command) {
            panic!("{output}\n{}", self.process.output());
        }
    }
}

#[test]
fn values_are_checked_and_the_grace_period_follows_the_drain() {
    for (values, why) in [
        ("replicas=3", "image.repository"),
        ("image.repository=q,replicas=4", "replicas"),
        ("image.repository=q,replica=5", "replica"),
        (
            "image.repository=q,config.a=b,existingConfigSecret=c",
            "not both",
        ),
        ("image.repository=q,recover.pod=a", "recover.cluster"),
        ("image.repository=q,allowEmpty={users}", "allowEmpty"),
        (
            "image.repository=q,drain.transactionsSeconds=-1",
            "transactionsSeconds",
        ),
    ] {
        let error = helm("template db", values).expect_err(values);
        assert!(error.contains(why), "{error}");
    }
    let release = Release::render(
        "replicas=5,drain.transactionsSeconds=100,existingSecret=mine,storage.className=fast,podAnnotations.a=b,\
         podLabels.tier=1,priorityClassName=high,service.extraNames={db.example.com},existingConfigSecret=rules,\
         extraVolumes[0].name=own,extraVolumeMounts[0].name=own,extraVolumeMounts[0].mountPath=/own",
    );
    assert_eq!(
        release.pod()["terminationGracePeriodSeconds"],
        5 + 10 + 100 + 15
    );
    assert_eq!(release.set()["template"]["metadata"]["labels"]["tier"], "1");
    assert_eq!(release.pod()["priorityClassName"], "high");
    let hook = release.object("Pod", &"db-quorumsql-check".into());
    assert_eq!(hook["metadata"]["annotations"]["a"], "b");
    assert_eq!(
        release.pod()["containers"][0]["env"][2]["value"],
        "db-quorumsql;db-quorumsql.shop;db-quorumsql.shop.svc;db-quorumsql.shop.svc.cluster.local;db.example.com"
    );
    assert_eq!(release.pod()["volumes"][0]["secret"]["secretName"], "rules");
    assert!(release.0.iter().all(|object| object["kind"] != "Secret"));
    let file = text(&release.object("ConfigMap", &"db-quorumsql".into())["data"]["quorumsql.toml"]);
    assert!(file.contains(r#"transactions = "100s""#), "{file}");
    assert_eq!(file.matches(".svc.cluster.local:6035").count(), 5, "{file}");
}

#[test]
fn the_usual_values_of_charts_are_taken() {
    let release = Release::render(
        "enabled=true,config.a=b,serviceAccount.annotations.role=db,securityContext.readOnlyRootFilesystem=false,\
         podSecurityContext.runAsUser=,podSecurityContext.runAsGroup=null,podSecurityContext.fsGroup=null",
    );
    let account = release.object("ServiceAccount", &release.pod()["serviceAccountName"]);
    assert_eq!(account["metadata"]["annotations"]["role"], "db");
    let hook = release.object("Pod", &"db-quorumsql-check".into());
    for pod in [release.pod(), &hook["spec"]] {
        for id in ["runAsUser", "runAsGroup", "fsGroup"] {
            assert_eq!(pod["securityContext"].get(id), None, "{id}");
        }
        assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
        let container = &pod["containers"][0]["securityContext"];
        assert_eq!(container["readOnlyRootFilesystem"], false);
        assert_eq!(container["allowPrivilegeEscalation"], false);
    }

    let release = Release::render("serviceAccount.name=mine,fullnameOverride=proxy");
    let set = &release.object("StatefulSet", &"proxy".into())["spec"];
    assert_eq!(set["template"]["spec"]["serviceAccountName"], "mine");
    assert!(
        release
            .0
            .iter()
            .all(|object| object["kind"] != "ServiceAccount")
    );

    // `helm upgrade --reuse-values` from an earlier chart has none of these values.
    let release = Release::render(
        "nameOverride=null,fullnameOverride=null,serviceAccount=null,podSecurityContext=null,securityContext=null",
    );
    assert_eq!(release.user(), "10001:10001");
}

#[test]
fn mcp_is_reached_through_the_service_only_if_it_has_a_port() {
    for (values, port) in [("service.mcpPort=443", Some(443)), ("threads=1", None)] {
        let release = Release::render(values);
        let name = &"db-quorumsql".into();
        let mcp = |ports: &Value| items(ports).iter().find(|it| it["name"] == "mcp").cloned();
        let of_service = mcp(&release.object("Service", name)["spec"]["ports"]);
        assert_eq!(of_service.and_then(|it| it["port"].as_u64()), port);
        let of_pod = mcp(&release.pod()["containers"][0]["ports"]);
        assert_eq!(
            of_pod.is_some_and(|it| it["containerPort"] == 6071),
            port.is_some()
        );
        let file = text(&release.object("ConfigMap", name)["data"]["quorumsql.toml"]);
        assert_eq!(file.contains("\nmcp = \"0.0.0.0:6071\"\n"), port.is_some());
    }
}

#[test]
fn inline_text_that_helm_may_have_changed_is_refused() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let render = |config: &str| {
        fs::write(&file, format!("config: {{{config}}}")).expect("a file");
        let verb = format!(
            "template db -s templates/config.yaml -f {}",
            file.path().display()
        );
        helm(&verb, "image.repository=q")
    };
    for (config, place) in [
        (
            "mysql_users: [{password: 012345}]",
            "mysql_users[0].password",
        ),
        (
            "pgsql_users: [{}, {Username: no}]",
            "pgsql_users[1].Username",
        ),
        ("pgsql_variables: {server_version: 16.10}", "server_version"),
    ] {
        let error = render(config).expect_err(config);
        assert!(error.contains(place) && !error.contains("5349"), "{error}");
    }
    let secret = render("mysql_users: [{password: '012345', max_connections: 2000000}]");
    let document = "mysql_users:\n- max_connections: 2000000\n  password: \"012345\"";
    let encoded = base64::engine::general_purpose::STANDARD.encode(document);
    assert!(secret.expect("a Secret").contains(&encoded));
}

#[test]
fn the_chart_knows_which_columns_and_variables_hold_text() {
    let listed = include_str!("../../../deploy/helm/quorumsql/files/text-keys.txt");
    let listed: BTreeSet<_> = listed.split_whitespace().collect();
    let schema = Schema::newest();
    let tables = schema.modules.iter().flat_map(|module| module.tables);
    let columns = tables
        .filter_map(|name| schema.table(name))
        .flat_map(|table| table.columns.iter());
    let columns = columns.map(|column| {
        (
            column.name,
            column.kind.contains("CHAR") || column.kind == "TEXT",
        )
    });
    let variables = schema.variables.iter().map(|variable| {
        let (_, name) = variable.name.split_once('-').expect("a prefix");
        (name, variable.kind == VariableKind::String)
    });
    // A list of hostgroups is often a single number.
    let keys = columns
        .chain(variables)
        .filter(|(name, _)| *name != "protected_hostgroups");
    let wrong = keys.filter(|(name, is_text)| listed.contains(&*name.to_lowercase()) != *is_text);
    assert_eq!(Vec::from_iter(wrong), [], "correct text-keys.txt");
}

#[test]
fn scaling_and_recovery_restart_no_pod() {
    let usual = Release::render("config.a=b");
    let changed = Release::render(
        "config.a=c,replicas=5,allowEmpty={mysql_users},recover.pod=a,recover.cluster=b",
    );
    assert_eq!(usual.set()["template"], changed.set()["template"]);
    let probe = &usual.pod()["containers"][0]["readinessProbe"];
    assert_eq!(probe["httpGet"]["path"], "/readyz/member");
}

#[test]
fn pods_form_a_cluster_and_return_at_other_addresses() {
    on_own_machine(|workspace| {
        let release = Release::render(
            "threads=1,drain.initialWaitSeconds=0,drain.idleSpreadSeconds=0,\
             config.mysql_variables.max_connections=1234,config.pgsql_users[0].username=app,\
             config.pgsql_servers[0].hostname=10.0.0.254,config.pgsql_query_rules[0].rule_id=1,\
             podSecurityContext.runAsUser=1000650000,podSecurityContext.runAsGroup=0,podSecurityContext.fsGroup=0,\
             extraEnv[0].name=QUORUMSQL_RAFT__LOG_STORE,extraEnv[0].value=sqlite",
        );
        assert_eq!(release.set()["podManagementPolicy"], "Parallel");
        let image = Image::build(workspace);
        // These pods run as a user that the image does not know, as on OpenShift.
        assert_eq!(
            Release::render("").user(),
            image.container("usual", &Value::Null).user
        );
        let start = |ordinal, number| release.start(workspace, &image, ordinal, number);
        let mut pods = [start(0, 1), start(1, 2), start(2, 3)];
        pods.iter_mut()
            .for_each(|pod| release.await_probes(workspace, pod));
        let in_force = "SELECT hostname, username FROM runtime_pgsql_servers, runtime_pgsql_users";
        pods[0].await_ctl(
            workspace,
            "",
            &format!("sql -e '{in_force}' | grep '10.0.0.254.*app'"),
        );
        pods[2].await_ctl(workspace, "", "status | grep '3 of 3 voters reachable'");
        let document = "echo 'mysql_variables: {max_connections: 4321}' |";
        pods[1].await_ctl(workspace, document, "apply -f -");

        // Two pods are moved, and the first one leaves its volume behind. Neither undoes the change by hand.
        let grace = release.pod()["terminationGracePeriodSeconds"].as_u64();
        for pod in &mut pods[..2] {
            pod.configure.1.signal(Signal::TERM);
            assert_eq!(pod.configure.1.wait_exit(LIMIT), Some(0));
            pod.process.signal(Signal::TERM);
            let code = pod
                .process
                .wait_exit(Duration::from_secs(grace.expect("seconds")));
            assert_eq!(code, Some(0), "{}", pod.process.output());
        }
        fs::remove_dir_all(format!("{VOLUMES}/db-quorumsql-0/data")).expect("a volume");
        pods[0] = start(0, 11);
        pods[1] = start(1, 12);
        pods.iter_mut()
            .for_each(|pod| release.await_probes(workspace, pod));
        pods[0].await_ctl(workspace, "", "config get | grep 4321");
        pods[0].await_ctl(workspace, "", "status | grep '3 of 3 voters reachable'");

        // The kubelet brings the text of a `helm upgrade`.
        let file = format!("{VOLUMES}/db-quorumsql-2/config/config.yaml");
        workspace.shell(&format!("sed -i s/1234/2345/ {file}"));
        pods[0].await_ctl(workspace, "", "config get | grep 'max_connections: 2345'");

        stage!(a_refused_configuration_is_noticed(
            workspace, &release, &image, &pods[2]
        ));
        step!(two_lost_volumes_are_recovered(
            workspace, &release, &image, pods
        ));
    });
}

fn a_refused_configuration_is_noticed(
    workspace: &Workspace,
    release: &Release,
    image: &Image,
    pod: &Pod,
) {
    let file = format!("{VOLUMES}/{}/config/config.yaml", pod.container.name);
    // As the kubelet does, in one step.
    let publish = |text: &str| {
        workspace.shell(&format!(
            "cp -p {file} {file}.new; printf '{text}' >{file}.new; mv {file}.new {file}"
        ));
    };
    publish(r"pgsql_query_rules: []\npgsql_users: []");
    pod.await_state("is refused");
    let (code, output) = release.check(workspace, image, pod);
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains("all rows of pgsql_users"), "{output}");
    pod.await_ctl(workspace, "", "status | grep 'all rows of pgsql_users'");

    publish("pgsql_query_rules: []");
    pod.await_state("is in force");
    let (code, output) = release.check(workspace, image, pod);
    assert_eq!(code, Some(0), "{output}");
    let count = "sql -e 'SELECT count(*) FROM runtime_pgsql_query_rules' | grep -x ' *0'";
    pod.await_ctl(workspace, "", count);
    pod.await_ctl(workspace, "", "status | grep -c 'is refused' | grep -x 0");

    // This text changes no row, so it leaves no revision. On a new volume, it must spare a rule added by hand.
    let applied = "/var/lib/quorumsql/applied-config";
    let text = "pgsql_query_rules: [] # again";
    let is_applied =
        format!("grep -x \"helm $(printf '{text}' | sha256sum | cut -c 1-16)\" {applied} &&");
    publish(text);
    pod.await_ctl(workspace, &is_applied, count);
    let rule = "echo 'pgsql_query_rules: [{rule_id: 77}]' |";
    pod.await_ctl(workspace, rule, "apply -f -");
    pod.await_ctl(workspace, &format!("rm -f {applied};"), "status");
    pod.await_ctl(workspace, &is_applied, "config get | grep 'rule_id: 77'");
    pod.await_ctl(workspace, "", "status | grep -c 'is refused' | grep -x 0");
    publish("pgsql_query_rules: [] # changed");
    pod.await_ctl(workspace, "", count);
}

fn two_lost_volumes_are_recovered(
    workspace: &Workspace,
    release: &Release,
    image: &Image,
    pods: [Pod; 3],
) {
    let (code, output) = release.prepare(workspace, image, 3);
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains("kubectl scale"), "{output}");

    let [first, second, survivor] = pods;
    let volume = format!("{VOLUMES}/{}", survivor.container.name);
    let status = "status | sed -n 's/^cluster  *//p' >/var/lib/quorumsql/id";
    survivor.await_ctl(workspace, "", status);
    workspace.shell(&format!(
        "cat {volume}/data/id >{volume}/bootstrap/recover-cluster
        echo db-quorumsql-2 >{volume}/bootstrap/recover-pod"
    ));
    drop(survivor);
    let (_, output) = release.prepare(workspace, image, 2);
    assert!(output.contains("still runs as a member"), "{output}");

    drop((first, second));
    workspace.shell(&format!(
        "echo none >{VOLUMES}/db-quorumsql-1/bootstrap/recover-pod"
    ));
    let (_, output) = release.prepare(workspace, image, 1);
    assert!(output.contains("last entry"), "{output}");
    workspace.shell(&format!("rm -r {VOLUMES}/db-quorumsql-[01]/data"));
    let set_wait = |seconds: u64| {
        workspace.shell(&format!(
            "sed -i 's/^wait_seconds=.*/wait_seconds={seconds}/' {volume}/bootstrap/prepare.sh"
        ));
    };
    // A silent pod may hold the cluster, even if its outdated DNS record leads to an empty pod.
    let first = release.start(workspace, image, 0, 21);
    wait_for("an empty node", LIMIT, || {
        contains(first.process.output(), "is empty and waits")
    });
    set_wait(0);
    for number in [254, 21] {
        publish(
            "db-quorumsql-1.db-quorumsql-nodes.shop.svc.cluster.local",
            number,
        );
        let (code, output) = release.prepare(workspace, image, 2);
        assert_eq!(code, Some(0), "{output}");
        assert!(output.contains("volumes are empty:"), "{output}");
    }

    let _second = release.start(workspace, image, 1, 22);
    set_wait(LIMIT.as_secs());
    let (_, output) = release.prepare(workspace, image, 2);
    assert!(output.contains("its only member"), "{output}");
    // As after an interruption, because the identity is written last.
    workspace.shell(&format!("rm {volume}/data/data/identity"));
    let (_, output) = release.prepare(workspace, image, 2);
    assert!(output.contains("begins again"), "{output}");
    assert!(output.contains("its only member"), "{output}");
    let (_, output) = release.prepare(workspace, image, 2);
    assert!(output.contains("does not belong to cluster"), "{output}");
    let _survivor = release.start(workspace, image, 2, 23);
    first.await_ctl(workspace, "", "status | grep '3 of 3 voters reachable'");
    first.await_ctl(workspace, "", "config get | grep '10.0.0.254'");
}
