#!/usr/bin/env bash
# Runs a MariaDB of the lab: mariadb.sh SERVER_ID [PRIMARY]. With PRIMARY it is a replica.
set -euo pipefail
data=/var/lib/mysql
options=(--no-defaults --datadir="$data" --socket=/tmp/mariadb.sock --server-id="$1" --skip-name-resolve
    --log-bin=binlog --relay-log=relay --log-slave-updates --innodb-log-file-size=16M)

if [ ! -d "$data/mysql" ]; then
    mariadb-install-db --no-defaults --datadir="$data" --skip-test-db --innodb-log-file-size=16M >/dev/null
fi

# Each server makes its own accounts, outside the binary log.
cat >/tmp/first.sql <<'END'
SET sql_log_bin = 0;
SET SESSION sql_mode = 'TRADITIONAL';
CREATE DATABASE IF NOT EXISTS app;
CREATE USER IF NOT EXISTS app IDENTIFIED BY 'app';
GRANT ALL ON app.* TO app;
CREATE USER IF NOT EXISTS monitor IDENTIFIED BY 'monitor';
GRANT REPLICA MONITOR, BINLOG MONITOR, REPLICATION SLAVE, PROCESS, SELECT, TRIGGER, SHOW VIEW ON *.* TO monitor;
END
if [ $# -gt 1 ]; then
    options+=(--read-only)
    [ -e "$data/master.info" ] || cat >>/tmp/first.sql <<END
CHANGE MASTER TO MASTER_HOST = '$2', MASTER_USER = 'monitor', MASTER_PASSWORD = 'monitor', MASTER_USE_GTID = slave_pos, MASTER_CONNECT_RETRY = 1;
START SLAVE;
END
fi
exec mariadbd "${options[@]}" --init-file=/tmp/first.sql
