"""The chart's release, its pods, and a watch on their quorum."""

import json
import re
import shutil
import threading
import time
import uuid
from pathlib import Path

import psycopg
from tools import PATIENCE, attempt, create, expect, run, wait_for

CHART = "deploy/helm/quorumsql"
PAGE = Path("docs/start/containers.md")
VOLUMES = Path("/run/volumes")
NODES = "app.kubernetes.io/name=quorumsql"
# An election takes up to 1.2 s. A longer time without a leader is a lost quorum.
ELECTION_SECONDS = 1.5


def ctl(*arguments, pod="quorumsql-0"):
    return run("kubectl", "exec", pod, "--", "quorumsql", "ctl", *arguments)


def value_of(query):
    return ctl("sql", "-e", query).splitlines()[-1].strip()


def pods():
    listing = run("kubectl", "get", "pods", "--selector", NODES, "--output", "json")
    return {pod["metadata"]["name"]: pod for pod in json.loads(listing)["items"]}


def identities():
    return {name: pod["metadata"]["uid"] for name, pod in pods().items()}


def is_ready(pod):
    conditions = pod["status"].get("conditions", [])
    ready = any(it["type"] == "Ready" and it["status"] == "True" for it in conditions)
    return ready and "deletionTimestamp" not in pod["metadata"]


def await_health(count=3):
    """Waits for `count` ready pods that all vote, and for the protection of both domains."""

    def is_healthy():
        ready = [is_ready(pod) for pod in pods().values()]
        expect(ready == [True] * count, f"the pods' readiness is {ready}")
        status = ctl("status")
        expect(f"{count} of {count} voters reachable" in status, status)
        members = value_of("SELECT count(*) FROM stats_cluster_nodes")
        expect(members == str(count), status)
        return value_of("SELECT sum(protected) FROM failover_state") == "2"

    wait_for("a healthy cluster", is_healthy, pause=2)


def follow_manual(heading):
    """Runs the commands under a heading of the manual in one shell, and prints the session."""
    section = re.split(r"(?m)^#+ ", PAGE.read_text().split(f"# {heading}\n")[1])[0]
    commands = re.findall(r"(?m)^\$ ((?:.*\\\n)*.*)", section)
    expect(commands, f"{PAGE} has no commands under {heading}")
    script = "".join(f"cat <<'END'\n$ {line}\nEND\n{line}\n" for line in commands)
    session = run("bash", "-e", "-o", "pipefail", "-c", script)
    print(session, end="")
    return session


def clear_namespace():
    """Removes what an earlier run has left, and provides volumes as a provisioner would."""
    run("helm", "uninstall", "quorumsql", "--ignore-not-found")
    for kinds in ("pods", "pvc,pv,secrets"):
        run("kubectl", "delete", kinds, "--all", "--now")
    shutil.rmtree(VOLUMES, ignore_errors=True)
    any_node = {"key": "kubernetes.io/hostname", "operator": "Exists"}
    volumes = []
    for _ in range(16):
        directory = VOLUMES / uuid.uuid4().hex
        directory.mkdir(parents=True)
        specification = {
            "capacity": {"storage": "2Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(directory)},
            "nodeAffinity": {
                "required": {"nodeSelectorTerms": [{"matchExpressions": [any_node]}]}
            },
        }
        volumes.append(
            {
                "apiVersion": "v1",
                "kind": "PersistentVolume",
                "metadata": {"name": directory.name},
                "spec": specification,
            }
        )
    create(volumes)


def install(config, encode=dict):
    """Installs the chart. With `encode=json.dumps`, `config` is a text, as with `--set-file`."""
    admin = {"admin_variables": {"admin_credentials": "admin:admin;watch:watch"}}
    values = {
        "image": {"repository": "localhost/quorumsql", "tag": "first"},
        "config": encode(config | admin),
        "podLabels": {"tier": 1, "app.kubernetes.io/name": "other"},
        # The only Kubernetes node may have just two cores.
        "spreadOverHosts": False,
        "resources": {"requests": {"cpu": "200m", "memory": "128Mi"}},
        "extraEnv": [
            {"name": "QUORUMSQL_LISTEN__ADMIN_PGSQL", "value": "0.0.0.0:6132"}
        ],
    }
    command = ["helm", "install", "quorumsql", CHART, "--values", "-", "--wait"]
    return run(*command, text=json.dumps(values))


def upgrade(values, seconds=PATIENCE - 20):
    """Tries a `helm upgrade` that changes these values."""
    command = ["helm", "upgrade", "quorumsql", CHART, "--reuse-values", "--values", "-"]
    timeout = f"--timeout={seconds}s"
    return attempt(*command, "--wait", timeout, text=json.dumps(values))


class QuorumWatch(threading.Thread):
    """Asks all pods five times a second for a leader that hears a majority of the voters."""

    QUESTION = """SELECT 2 * sum(coalesce(contact_ms, 0) < 1000 AND role <> 'unreachable') > count(*)
                         AND sum(role = 'leader' AND name = '{pod}') = 1
                  FROM stats_cluster_nodes WHERE voter"""

    def __init__(self):
        super().__init__(daemon=True)
        self.stopped = threading.Event()
        self.last_seen = time.monotonic()
        self.longest_gap = 0
        # The thread that asks each pod, by the pod's id.
        self.askers = {}

    def run(self):
        while not self.stopped.is_set():
            for name, pod in pods().items():
                identity, address = pod["metadata"]["uid"], pod["status"].get("podIP")
                asker = self.askers.get(identity)
                if address and not (asker and asker.is_alive()):
                    asker = threading.Thread(
                        target=self.ask, args=(name, address), daemon=True
                    )
                    self.askers[identity] = asker
                    asker.start()
            self.stopped.wait(2)

    def ask(self, pod, address):
        """Asks one pod until it is gone. The admin port opens some time after the pod's start."""
        login = f"host={address} port=6132 user=watch password=watch connect_timeout=2"
        failures = 0
        while failures < 25 and not self.stopped.wait(0.2):
            try:
                with psycopg.connect(
                    login, autocommit=True, prepare_threshold=None
                ) as session:
                    while not self.stopped.wait(0.2):
                        answer = session.execute(self.QUESTION.format(pod=pod))
                        if str(answer.fetchone()[0]) == "1":
                            self.note_leader()
            except psycopg.Error:
                failures += 1

    def note_leader(self):
        now = time.monotonic()
        self.longest_gap = max(self.longest_gap, now - self.last_seen)
        self.last_seen = now

    def begin(self):
        """Starts the watch, and returns once it sees the leader."""
        started = self.last_seen
        self.start()
        wait_for("a leader", lambda: self.last_seen > started, pause=0.1)
        self.longest_gap = 0

    def end(self):
        self.note_leader()
        self.stopped.set()
        self.join()
        print(f"   no leader was seen for at most {self.longest_gap:.1f} s")

    def expect_no_loss(self):
        expect(self.longest_gap < ELECTION_SECONDS, "the quorum was lost")
