"""Runs every module of community.proxysql against one node and checks another: ansible_modules.py HOST OTHER_HOST"""
import json, subprocess, sys, time

import pymysql

host, other_host = sys.argv[1:]
other = pymysql.connect(host=other_host, port=6032, user="admin", password="admin").cursor()


def module(name, **arguments):
    """Starts the module as Ansible does on a managed host, with its arguments as JSON."""
    login = dict(login_host=host, login_user="admin", login_password="admin")
    argv = [sys.executable, "-m", f"ansible_collections.community.proxysql.plugins.modules.proxysql_{name}"]
    ran = subprocess.run(argv, input=json.dumps({"ANSIBLE_MODULE_ARGS": login | arguments}), text=True, capture_output=True)
    assert ran.returncode == 0, (name, arguments, ran.stdout, ran.stderr)
    return json.loads(ran.stdout)


def expect(table, condition, present):
    deadline = time.monotonic() + 60
    for layer in ["runtime_", "disk."]:
        while bool(other.execute(f"SELECT 1 FROM {layer}{table} WHERE {condition}")) != present:
            assert time.monotonic() < deadline, (layer, table, condition, present)
            time.sleep(0.02)  # the pause between two looks


# Modules leave out check_type, cache_empty_result and all of Galera when version() is below 2.
for name, table, row in [
    ("backend_servers", "mysql_servers", dict(hostgroup_id=30, hostname="127.0.0.1", port=1, comment="it's")),
    ("mysql_users", "mysql_users", dict(username="ann", default_hostgroup=30)),
    ("query_rules", "mysql_query_rules", dict(active=True, match_digest=r"^SELECT \?$", cache_empty_result=True)),
    ("query_rules_fast_routing", "mysql_query_rules_fast_routing", dict(username="ann", schemaname="shop", destination_hostgroup=30)),
    ("replication_hostgroups", "mysql_replication_hostgroups", dict(writer_hostgroup=31, reader_hostgroup=32, check_type="super_read_only")),
    ("galera_hostgroups", "mysql_galera_hostgroups", dict(writer_hostgroup=1, backup_writer_hostgroup=2, reader_hostgroup=3, offline_hostgroup=4)),
    ("mysql_hostgroup_attributes", "mysql_hostgroup_attributes", dict(hostgroup_id=30, multiplex=0)),
    ("scheduler", "scheduler", dict(filename="/opt/job", interval_ms=5000, arg1="-v")),
]:
    condition = other.mogrify(" AND ".join(f"{column} = %s" for column in row), list(row.values()))
    assert module(name, **row)["changed"], name
    expect(table, condition, True)
    assert not module(name, **row)["changed"], name
    assert module(name, state="absent", **row)["changed"], name
    expect(table, condition, False)

assert module("global_variables", variable="mysql-max_connections", value="777", load_to_runtime=False)["changed"]
module("manage_config", action="LOAD", config_settings="MYSQL VARIABLES", direction="FROM", config_layer="MEMORY")
expect("global_variables", "variable_name = 'mysql-max_connections' AND variable_value = '777'", True)
info = module("info")
assert (info["version"]["major"], len(info["runtime_proxysql_servers"])) == (3, 3), info["version"]
