#!/usr/bin/env bash
# The PostgreSQL servers of `quorumsql demo --managed`. The demo copies this script into a temporary
# directory, beside a file `settings`. Each server is named by its port.
#
#   postgres.sh run           starts a primary and its standbys, and removes them when stdin ends
#   postgres.sh kill          kills the primary, as a crash would
#   postgres.sh rejoin PORT   brings a former primary back as a standby
set -euo pipefail
cd "$(dirname "$0")"
quorumsql='' host='' ports=()
# shellcheck source=/dev/null
. ./settings
data=$PWD/data

fail() {
    echo "$*" >&2
    exit 1
}

# Debian and RHEL keep the server's programs out of PATH.
bindir=$(command -v initdb || (shopt -s nullglob; printf '%s\n' /usr/{lib/postgresql/,pgsql-}*/bin/initdb | sort -V | tail -n 1))
[ -x "$bindir" ] || fail "--managed needs the server of PostgreSQL 15 or later; on Debian: apt-get install postgresql"
bindir=$(dirname "$(readlink -f "$bindir")")

# PostgreSQL refuses to run as root. The user's PG* variables are about other servers.
as_owner() {
    local owner=()
    if [ "$(id -u)" = 0 ]; then owner=(setpriv --reuid daemon --regid daemon --clear-groups); fi
    "${owner[@]}" env -i PATH="$bindir:$PATH" PGPASSWORD=executor "$@"
}

sql() {
    as_owner psql -XqAt -v ON_ERROR_STOP=1 -h "$data" -U postgres -p "$@"
}

start() {
    as_owner pg_ctl start -s -D "$data/$1" -l "$data/$1.log" </dev/null ||
        fail "the server on port $1 does not start: $(tail -n 5 "$data/$1.log")"
}

stop() {
    as_owner pg_ctl stop -s -m immediate -D "$data/$1" 2>/dev/null || true
}

create_primary() {
    as_owner initdb -D "$data/$1" -U postgres -A trust -E UTF8 --no-locale --no-sync >/dev/null
    cat >>"$data/$1/postgresql.conf" <<EOF
listen_addresses = '$host'
port = $1
unix_socket_directories = '$data'
shared_buffers = 32MB
# For quorumsql rejoin.
wal_log_hints = on
wal_keep_size = 256MB
EOF
    cat >"$data/$1/pg_hba.conf" <<EOF
local all         postgres             trust
host  all         all      127.0.0.0/8 scram-sha-256
host  replication executor 127.0.0.0/8 scram-sha-256
EOF
    # The standbys copy this file, so no setting needs the password.
    # shellcheck disable=SC2016
    as_owner sh -c 'umask 077; echo "*:*:*:executor:executor" >"$0"' "$data/$1/quorumsql.pgpass"
    start "$1"
    sql "$1" -v name="$DEMO_USER" -v password="$DEMO_PASSWORD" <<'EOF'
CREATE ROLE monitor LOGIN PASSWORD 'monitor' IN ROLE pg_monitor;
CREATE ROLE executor LOGIN REPLICATION PASSWORD 'executor' IN ROLE pg_monitor, pg_checkpoint;
GRANT ALTER SYSTEM ON PARAMETER primary_conninfo, synchronous_standby_names TO executor;
GRANT EXECUTE ON FUNCTION pg_reload_conf(), pg_promote(boolean, int), pg_ls_dir(text, boolean, boolean),
    pg_stat_file(text, boolean), pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean)
    TO executor;
GRANT SELECT ON pg_hba_file_rules TO executor;
GRANT EXECUTE ON FUNCTION pg_hba_file_rules() TO executor;
CREATE ROLE :"name" LOGIN PASSWORD :'password';
CREATE DATABASE demo OWNER :"name";
\connect demo
SET ROLE :"name";
CREATE TABLE ledger (n bigint PRIMARY KEY);
EOF
}

create_standby() {
    as_owner pg_basebackup -D "$data/$1" -h "$host" -p "${ports[0]}" -U executor --checkpoint=fast --no-sync
    as_owner touch "$data/$1/standby.signal"
    echo "primary_conninfo = 'host=$host port=${ports[0]} user=executor passfile=quorumsql.pgpass'" >>"$data/$1/postgresql.auto.conf"
    echo "port = $1" >>"$data/$1/postgresql.conf"
    start "$1"
}

remove_all() {
    for port in "${ports[@]}"; do stop "$port"; done
    rm -rf "$data" "$PWD/quorumsql"
}

# After a switchover two servers are out of recovery; the primary is the one with a standby.
primary() {
    for port in "${ports[@]}"; do
        if [ "$(sql "$port" -c 'SELECT count(*) > 0 FROM pg_stat_replication' 2>/dev/null)" = t ]; then
            echo "$port"
            return
        fi
    done
    fail "no server is a primary with a standby at present"
}

case "${1:-} $#" in
    "run 1")
        trap remove_all EXIT
        install -d -m 700 "$data"
        if [ "$(id -u)" = 0 ]; then chown daemon: "$data"; fi
        create_primary "${ports[0]}"
        for port in "${ports[@]:1}"; do create_standby "$port"; done
        echo started
        read -r _ || true
        ;;
    "kill 1")
        port=$(primary)
        pid=$(head -n 1 "$data/$port/postmaster.pid")
        as_owner bash -c "kill -9 $((pid))"
        echo "killed the primary, $host:$port; to bring it back as a standby: $PWD/postgres.sh rejoin $port"
        ;;
    "rejoin 2")
        [[ " ${ports[*]} " == *" $2 "* ]] || fail "the ports are ${ports[*]}"
        source=$(primary)
        [ "$2" != "$source" ] || fail "$host:$2 is the primary"
        # The servers' owner may be unable to enter the directory of the original.
        [ -x quorumsql ] || install -m 755 "$quorumsql" quorumsql
        stop "$2"
        command=(rejoin --pgdata "$data/$2" --bindir "$bindir" --source "$host:$source" --user executor)
        echo "quorumsql ${command[*]}"
        as_owner ./quorumsql "${command[@]}"
        start "$2"
        echo "started $host:$2"
        ;;
    *)
        fail "usage: $0 kill | rejoin PORT"
        ;;
esac
