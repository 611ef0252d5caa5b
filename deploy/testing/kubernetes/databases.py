"""A primary and two replicas for each protocol: processes on the node, behind headless Services."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

import psycopg
import pymysql
from tools import Failure, attempt, create, expect, run, wait_for

ROOT = Path("/run/databases")
AS_DAEMON = ["setpriv", "--reuid=daemon", "--regid=daemon", "--clear-groups"]
DRIVER_ERRORS = (psycopg.Error, pymysql.Error)


class Server:
    def __init__(self, number):
        self.number = number
        self.name = f"{self.protocol}{number}"
        self.address = f"10.77.0.{self.first_address + number}"
        self.directory = ROOT / self.name
        self.data = self.directory / "data"
        self.process = None
        self.directory.mkdir()
        shutil.chown(self.directory, "daemon")
        run("ip", "address", "replace", f"{self.address}/24", "dev", "eth0")
        self.publish()

    def publish(self):
        service = {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": self.name},
            "spec": {"clusterIP": "None"},
        }
        addresses = {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "name": self.name,
                "labels": {"kubernetes.io/service-name": self.name},
            },
            "addressType": "IPv4",
            "ports": [{"port": self.port}],
            "endpoints": [{"addresses": [self.address]}],
        }
        create([service, addresses])

    def spawn(self, *command):
        with open(self.directory / "log", "w") as log:
            self.process = subprocess.Popen(
                [*AS_DAEMON, *command], stdout=log, stderr=log, cwd=self.directory
            )
        wait_for(self.name, lambda: self.sql("SELECT 1"), pause=0.2)

    def sql(self, *statements):
        """Runs statements as the administrator, and returns the rows of the last."""
        try:
            with self.connect() as connection, connection.cursor() as cursor:
                for statement in statements:
                    cursor.execute(statement)
                return cursor.fetchall() if cursor.description else []
        except DRIVER_ERRORS as error:
            raise Failure(f"{self.name}: {error}") from error

    def crash(self):
        if self.process is None:
            return
        # Stopped first, so that PostgreSQL starts no further process.
        pid = self.process.pid
        self.process.send_signal(signal.SIGSTOP)
        if self.process.poll() is None:
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                os.kill(int(child), signal.SIGKILL)
        self.process.kill()
        self.process.wait()
        self.process = None


class Postgres(Server):
    protocol, port, first_address = "pgsql", 5432, 10

    def connect(self):
        return psycopg.connect(
            host=str(self.directory), user="postgres", autocommit=True
        )

    def is_primary(self):
        return not self.sql("SELECT pg_is_in_recovery()")[0][0]

    def start(self, primary):
        in_directory = ["env", "-C", self.directory, *AS_DAEMON]
        if primary:
            source = f"host={primary.name} user=executor password=executor"
            copy = ["pg_basebackup", "--checkpoint=fast", "--write-recovery-conf"]
            run(*in_directory, *copy, "--dbname", source, "--pgdata", self.data)
        else:
            run(*in_directory, "initdb", "--username=postgres", "--no-sync", self.data)
            with open(self.data / "pg_hba.conf", "a") as rules:
                rules.write("host all,replication all 10.0.0.0/8 scram-sha-256\n")
            with open(self.data / "postgresql.conf", "a") as settings:
                settings.write("wal_log_hints = on\nwal_keep_size = 256MB\n")
        self.spawn(
            "postgres", "-D", self.data, "-h", self.address, "-k", self.directory
        )
        if primary:
            return
        self.sql(
            "CREATE ROLE monitor LOGIN PASSWORD 'monitor' IN ROLE pg_monitor",
            "CREATE ROLE executor LOGIN REPLICATION PASSWORD 'executor'",
            "GRANT pg_monitor, pg_checkpoint, pg_signal_backend TO executor",
            """GRANT ALTER SYSTEM ON PARAMETER primary_conninfo, synchronous_standby_names
               TO executor""",
            """GRANT EXECUTE ON FUNCTION pg_reload_conf(), pg_promote(boolean, integer),
               pg_read_binary_file(text, bigint, bigint, boolean), pg_read_binary_file(text),
               pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean) TO executor""",
            "CREATE ROLE app LOGIN PASSWORD 'app'",
            "CREATE SCHEMA app AUTHORIZATION app",
            "CREATE TABLE app.ledger (id bigint PRIMARY KEY)",
            "ALTER TABLE app.ledger OWNER TO app",
        )


class Mariadb(Server):
    protocol, port, first_address = "mysql", 3306, 20

    def connect(self):
        socket = str(self.directory / "socket")
        return pymysql.connect(unix_socket=socket, user="root", autocommit=True)

    def is_primary(self):
        return not self.sql("SELECT @@read_only")[0][0]

    def start(self, primary):
        base = os.environ["QUORUMSQL_DEBIAN_ROOT"] + "/usr"
        options = [
            "--no-defaults",
            f"--basedir={base}",
            f"--datadir={self.data}",
            f"--tmpdir={self.directory}",
            "--innodb-log-file-size=16M",
        ]
        run(
            *["env", "-C", self.directory, *AS_DAEMON, "mariadb-install-db", *options],
            *["--force", "--skip-test-db", "--auth-root-authentication-method=normal"],
        )
        self.spawn(
            "mariadbd",
            *options,
            f"--plugin-dir={base}/lib/mysql/plugin",
            f"--socket={self.directory}/socket",
            f"--bind-address={self.address}",
            f"--server-id={self.number}",
            *["--skip-name-resolve", "--read-only", "--gtid-strict-mode"],
            *["--log-bin=binlog", "--relay-log=relay", "--log-slave-updates"],
            *["--binlog-format=ROW", "--sync-binlog=1"],
        )
        if primary:
            self.sql(
                f"""CHANGE MASTER TO MASTER_HOST = '{primary.name}', MASTER_USER = 'executor',
                    MASTER_PASSWORD = 'executor', MASTER_USE_GTID = slave_pos""",
                "START SLAVE",
            )
            return
        self.sql(
            "SET GLOBAL read_only = 0",
            "SET SESSION sql_mode = 'TRADITIONAL';",
            "CREATE USER monitor IDENTIFIED BY 'monitor'",
            """GRANT REPLICA MONITOR, BINLOG MONITOR, PROCESS, SELECT, SHOW VIEW, TRIGGER
               ON *.* TO monitor""",
            "CREATE USER executor IDENTIFIED BY 'executor'",
            """GRANT REPLICATION SLAVE, REPLICATION SLAVE ADMIN, REPLICATION MASTER ADMIN,
               REPLICA MONITOR, READ_ONLY ADMIN, RELOAD, PROCESS, CONNECTION ADMIN
               ON *.* TO executor""",
            "CREATE USER app IDENTIFIED BY 'app'",
            "CREATE DATABASE app",
            "CREATE TABLE app.ledger (id bigint PRIMARY KEY)",
            "GRANT ALL ON app.* TO app",
        )


class Databases:
    def __init__(self):
        shutil.rmtree(ROOT, ignore_errors=True)
        ROOT.mkdir()
        self.servers = {
            kind.protocol: [kind(number) for number in (1, 2, 3)]
            for kind in (Postgres, Mariadb)
        }

    def start(self):
        for primary, *replicas in self.servers.values():
            primary.start(None)
            wait_for(
                f"the name {primary.name}",
                lambda name=primary.name: attempt("getent", "hosts", name).stdout,
            )
            for replica in replicas:
                replica.start(primary)

    def stop(self):
        for servers in self.servers.values():
            for server in servers:
                server.crash()

    def primary(self, protocol):
        running = [server for server in self.servers[protocol] if server.process]
        primaries = [server for server in running if server.is_primary()]
        expect(len(primaries) == 1, f"{protocol} has {len(primaries)} primaries")
        return primaries[0]

    def config(self):
        """The chart's `config`: a managed domain with fencing for each protocol."""
        config = {"failover_domains": []}
        for protocol, servers in self.servers.items():
            config[f"{protocol}_variables"] = {
                f"{account}_{key}": account
                for account in ("monitor", "executor")
                for key in ("username", "password")
            }
            # Helm must not write this number as 1e+07.
            config[f"{protocol}_variables"]["connection_max_age_ms"] = 10_000_000
            config[f"{protocol}_servers"] = [
                {
                    "hostgroup_id": 10 if server.number == 1 else 20,
                    "hostname": server.name,
                    "port": server.port,
                }
                for server in servers
            ]
            config[f"{protocol}_replication_hostgroups"] = [
                {"writer_hostgroup": 10, "reader_hostgroup": 20}
            ]
            config[f"{protocol}_users"] = [
                {"username": "app", "password": "app", "default_hostgroup": 10}
            ]
            config["failover_domains"].append(
                {
                    "protocol": protocol,
                    "writer_hostgroup": 10,
                    "executor": "managed",
                    "minority_policy": "fence_writes",
                }
            )
        return config
