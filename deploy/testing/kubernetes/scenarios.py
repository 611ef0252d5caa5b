"""Runs the Helm chart under a ledger, in the Kubernetes of deploy/testing/kubernetes/cluster.

usage, from the root of the repository: cluster in PYTHON scenarios.py [SCENARIO...]

Each run starts new databases and installs the chart. Then it runs the named scenarios, or all, in the
order of SCENARIOS. No scenario may lose an acknowledged write. A harmless scenario must also keep
the quorum, and its clients may notice nothing but the end of an idle session.
"""

import json
import sys
import time
from pathlib import Path

import release
from databases import Databases
from ledger import Ledger, connect
from release import await_health, ctl, follow_manual, identities, pods, value_of
from tools import Failure, attempt, expect, run, wait_for

AUTHORITY = "/run/client-ca.pem"


def succeeds(done):
    expect(done.returncode == 0, done.stdout)


def lead_from(pod):
    ctl("transfer-leadership", "--to", pod)


def cluster_id(pod="quorumsql-0"):
    return json.loads(ctl("status", "-o", "json", pod=pod))["cluster_id"]


def install(databases):
    print(release.install(databases.config()), end="")
    await_health()
    print(ctl("status"), end="")
    file = "/var/lib/quorumsql/data/tls/client-ca.pem"
    with open(AUTHORITY, "w") as authority:
        authority.write(run("kubectl", "exec", "quorumsql-0", "--", "cat", file))
    for suffix in ("", ".default", ".default.svc", ".default.svc.cluster.local"):
        for protocol in databases.servers:
            connect(protocol, AUTHORITY, "quorumsql" + suffix).close()
    run("helm", "test", "quorumsql")


def config(_databases, _ledgers):
    """A refused configuration fails the release and is a problem. An empty list removes the last rule."""
    before = identities()
    rule = {"rule_id": 1, "active": 1, "match_digest": "orders", "error_msg": "blocked"}

    def change(values=None, **tables):
        return release.upgrade({"config": tables} | (values or {}))

    def is_refused(done, reason):
        print(done.stdout, end="")
        expect(done.returncode != 0, "the release has succeeded")
        log = run("kubectl", "logs", "quorumsql-check")
        expect(reason in log, log)
        wait_for("the problem", lambda: reason in ctl("status"))

    # A release that times out leaves its hook running, which the next release must replace.
    release.upgrade({"config": {"mysql_query_rules": [rule | {"active": 0}]}}, 5)
    # Each count is read at once: the release must not succeed before its change is in force.
    succeeds(change(mysql_query_rules=[rule]))
    expect(value_of("SELECT count(*) FROM runtime_mysql_query_rules") == "1", "no rule")
    is_refused(change(mysql_query_rules=[rule | {"activ": 1}]), "activ")
    print(run("kubectl", "logs", "quorumsql-check", "--tail=1"), ctl("status"), sep="")
    expect(attempt("helm", "test", "quorumsql").returncode != 0, "helm test passes")
    is_refused(change(mysql_query_rules=[], pgsql_users=[]), "all rows of pgsql_users")
    succeeds(
        change({"allowEmpty": ["pgsql_users"]}, mysql_query_rules=[], pgsql_users=[])
    )
    for table in ("runtime_mysql_query_rules", "runtime_pgsql_users"):
        expect(value_of(f"SELECT count(*) FROM {table}") == "0", f"{table} has rows")
    run("helm", "rollback", "quorumsql", "1")
    expect(value_of("SELECT count(*) FROM runtime_pgsql_users") != "0", "no users")
    problems = "SELECT count(*) FROM stats_problems WHERE kind = 'config_refused'"
    wait_for("the end of the problem", lambda: value_of(problems) == "0")
    expect(identities() == before, "a new configuration has restarted pods")


def upgrade(_databases, _ledgers):
    before = identities()
    succeeds(release.upgrade({"image": {"tag": "second"}}))
    expect(not identities().items() & before.items(), "a pod was not replaced")


def evictions(_databases, _ledgers):
    """Evicts each pod as soon as the disruption budget allows, as the drain of a node pool does."""
    for pod, identity in identities().items():
        path = f"/api/v1/namespaces/default/pods/{pod}/eviction"
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction"}
        request = json.dumps(eviction | {"metadata": {"name": pod}})

        def evict(path=path, request=request):
            return run("kubectl", "create", "--raw", path, "-f", "-", text=request)

        wait_for(f"the eviction of {pod}", evict, pause=0.5)
        wait_for(
            f"a new {pod}",
            lambda pod=pod, identity=identity: identities().get(pod) != identity,
        )


def scale(_databases, _ledgers):
    before = identities()
    follow_manual("Grow from 3 to 5 nodes")
    await_health(5)
    lead_from("quorumsql-4")
    follow_manual("Shrink from 5 to 3 nodes")
    expect(identities() == before, "scaling has restarted pods")


def kubectl_scale(_databases, _ledgers):
    """The pods of `kubectl scale` never become members, and say why."""
    run("kubectl", "scale", "statefulset", "quorumsql", "--replicas=4")
    log = ["kubectl", "logs", "quorumsql-3", "--container", "prepare"]
    wait_for("the pod's advice", lambda: "kubectl scale" in run(*log))
    follow_manual("Undo `kubectl scale`")


def one_lost_volume(_databases, _ledgers):
    member = "SELECT node_id FROM stats_cluster_nodes WHERE name = 'quorumsql-1'"
    before = value_of(member)
    lead_from("quorumsql-1")
    follow_manual("One lost volume")
    await_health()
    expect(value_of(member) != before, "the pod has kept its volume")


def all_pods_deleted(_databases, _ledgers):
    before = cluster_id()
    run("kubectl", "delete", "pods", "--selector", release.NODES, "--now")
    await_health()
    expect(cluster_id() == before, "the pods have formed another cluster")


def reinstall(databases, _ledgers):
    """The volumes and the Secret outlive the release."""
    secret = ["kubectl", "get", "secret", "quorumsql", "--output", "jsonpath={.data}"]
    before = (cluster_id(), run(*secret))
    run("helm", "uninstall", "quorumsql")
    run("kubectl", "delete", "pods", "--selector", release.NODES, "--now")
    release.install(databases.config(), encode=json.dumps)
    expect((cluster_id(), run(*secret)) == before, "the cluster or its Secret is new")


def two_lost_volumes(_databases, ledgers):
    before = cluster_id()
    # A change by hand shows that the survivor's tables are kept, not rebuilt from `config`.
    ctl(
        "sql", "-e", "SET mysql-max_connections = 4321; LOAD MYSQL VARIABLES TO RUNTIME"
    )
    session = follow_manual("Choose between two survivors")
    for pod in ("quorumsql-1", "quorumsql-2"):
        backup = Path(f"{pod}.backup")
        expect(backup.stat().st_size > 0, f"{backup} is empty")
        backup.unlink()
    expect(session.count("last entry    term") == 2, session)
    await_health()
    lead_from("quorumsql-2")
    lead_from("quorumsql-0")
    run(
        "kubectl",
        "delete",
        "pvc",
        "data-quorumsql-0",
        "data-quorumsql-1",
        "--wait=false",
    )
    run("kubectl", "delete", "pod", "quorumsql-0", "quorumsql-1", "--now")
    wait_for("the problem", lambda: "no quorum" in ctl("status", pod="quorumsql-2"))
    wait_for("the fence", lambda: all("refused" in it.errors for it in ledgers))
    expect(release.is_ready(pods()["quorumsql-2"]), "the survivor has left the Service")
    follow_manual("Two lost volumes")
    await_health()
    expect(cluster_id() != before, "the cluster is still the old one")
    expect("4321" in ctl("config", "get"), "the survivor's configuration is lost")


def primary_crash(databases, _ledgers):
    for protocol in databases.servers:
        databases.primary(protocol).crash()
    for protocol in databases.servers:
        wait_for("a new primary", lambda protocol=protocol: databases.primary(protocol))


# Each scenario, and whether it is harmless. The crashed primaries stay down, so that scenario is the last.
SCENARIOS = {
    config: False,
    upgrade: True,
    evictions: True,
    kubectl_scale: True,
    scale: True,
    one_lost_volume: True,
    all_pods_deleted: False,
    reinstall: False,
    two_lost_volumes: False,
    primary_crash: False,
}


def name_of(scenario):
    return scenario.__name__.replace("_", "-")


def play(scenario, databases, ledgers):
    watch = release.QuorumWatch()
    watch.begin()
    for ledger in ledgers:
        ledger.start()
    scenario(databases, ledgers)
    await_health()
    for ledger in ledgers:
        ledger.await_commits()
    watch.end()
    for ledger in ledgers:
        ledger.settle(databases.primary(ledger.protocol))
    if SCENARIOS[scenario]:
        watch.expect_no_loss()
        for ledger in ledgers:
            ledger.expect_no_harm()


def timed(name, step, *arguments):
    print(f"== {name}")
    start = time.monotonic()
    step(*arguments)
    print(f"PASS {name}, {time.monotonic() - start:.0f} s")


def describe_cluster():
    print(attempt("kubectl", "get", "pods", "--output", "wide").stdout)
    for pod in pods():
        log = attempt("kubectl", "logs", pod, "--all-containers", "--tail=40")
        print(f"-- {pod}\n{log.stdout}")


def main(names):
    known = ["install", *map(name_of, SCENARIOS)]
    if not set(names) <= set(known):
        sys.exit(f"the scenarios are: {' '.join(known)}")
    release.clear_namespace()
    databases = Databases()
    try:
        databases.start()
        timed("install", install, databases)
        ledgers = [Ledger(protocol, AUTHORITY) for protocol in databases.servers]
        for scenario in SCENARIOS:
            if not names or name_of(scenario) in names:
                timed(name_of(scenario), play, scenario, databases, ledgers)
    except Failure as failure:
        describe_cluster()
        sys.exit(f"FAIL: {failure}")
    finally:
        databases.stop()


if __name__ == "__main__":
    main(sys.argv[1:])
