#!/usr/bin/env bash
# Runs a PostgreSQL of the lab: postgres.sh [PRIMARY]. With PRIMARY it is a standby.
set -euo pipefail
export PGDATA=/var/lib/postgresql/data

if [ ! -e "$PGDATA/PG_VERSION" ]; then
    if [ $# -gt 0 ]; then
        PGPASSWORD=monitor pg_basebackup -h "$1" -U monitor -D "$PGDATA" --write-recovery-conf --checkpoint=fast
    else
        initdb --auth-local=peer --auth-host=scram-sha-256 --encoding=UTF8 >/dev/null
        printf 'host %s all all scram-sha-256\n' all replication >>"$PGDATA/pg_hba.conf"
        postgres --single -c exit_on_error=on postgres >/dev/null <<'END'
CREATE ROLE monitor LOGIN REPLICATION PASSWORD 'monitor' IN ROLE pg_monitor
CREATE ROLE app LOGIN PASSWORD 'app'
CREATE DATABASE app OWNER app
END
    fi
fi
chmod 700 "$PGDATA"
exec postgres -c listen_addresses='*' -c unix_socket_directories=/tmp -c wal_keep_size=256MB
