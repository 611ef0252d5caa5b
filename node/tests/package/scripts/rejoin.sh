# shellcheck shell=bash
# The steps of docs/operate/rebuild-a-server.md#bring-the-old-primary-back, with Debian's own units for the first server of each domain.
PATH=/usr/sbin:/usr/bin
admin() { quorumsql ctl sql -e "$1"; }
state_is() { admin "SELECT 'yes' || 'yes' FROM failover_state WHERE protocol = '$1' AND step IS NULL AND protected AND instr(ackers, ':$2')" | grep -q yesyes; }
has_logged() { journalctl --unit "$1" | grep -q "$2"; }
manage() {
    admin "SET $1-executor_username = 'executor'; SET $1-executor_password = 'secret'; SET $1-monitor_password = 'secret';
        INSERT INTO $1_servers (hostgroup_id, hostname, port) VALUES (10, '127.0.0.1', $2), (20, '127.0.0.1', $3);
        INSERT INTO $1_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (10, 20);
        INSERT INTO failover_domains (protocol, writer_hostgroup, executor, min_copies) VALUES ('$1', 10, 'managed', 1); LOAD ALL TO RUNTIME"
    await state_is "$1" "$3"
}
# configure UNIT [OPTION...]. This systemd reads its units from /run/units only.
configure() {
    quorumsql rejoin-setup --nodes localhost --ca /var/lib/quorumsql/tls/client-ca.pem --password-file /run/secret --unit "$@"
    cp -a "/etc/systemd/system/$1.service.wants" /run/units
    systemctl daemon-reload
}

trap 'journalctl -n 80 --unit "quorumsql-*" --unit mariadb --unit "postgresql@*"; admin "SHOW FAILOVER STATUS"' EXIT
await systemctl is-active systemd-journald
ln -s /lib/systemd/system/{mariadb,postgresql@,quorumsql-rejoin@,quorumsql-before-start@}.service /run/units
systemctl daemon-reload
printf '%s\n' 'node = { threads = 2 }' 'listen = { grpc = "0.0.0.0:6034" }' >/etc/quorumsql/quorumsql.toml
quorumsql init
systemctl start quorumsql
admin "SET admin-stats_credentials = 'rejoin:secret'; SET failover-openings_max = 100; LOAD ALL TO RUNTIME"
echo secret >/run/secret

: MariaDB
printf '%s\n' '[mariadbd]' log_bin=mysql-bin relay_log=relay log_slave_updates sync_binlog=1 gtid_strict_mode read_only server_id=1 \
    >/etc/mysql/mariadb.conf.d/90-managed.cnf
rm -rf /var/lib/mysql
install -d -o mysql /run/mysqld
second=(--datadir=/var/lib/second --port=3307 --socket=/run/mysqld/second --pid-file=/run/mysqld/second.pid --server-id=2 --user=mysql)
mariadb-install-db --no-defaults --user=mysql --datadir=/var/lib/mysql --skip-test-db >/dev/null
cp -a /var/lib/mysql /var/lib/second
systemctl start mariadb
mariadbd "${second[@]}" &
mariadb -e "SET GLOBAL read_only = 0; CREATE USER executor IDENTIFIED BY 'secret', monitor IDENTIFIED BY 'secret';
    GRANT REPLICATION SLAVE, REPLICATION SLAVE ADMIN, REPLICATION MASTER ADMIN, REPLICA MONITOR, READ_ONLY ADMIN, RELOAD ON *.* TO executor;
    GRANT REPLICA MONITOR ON *.* TO monitor; CREATE DATABASE d; CREATE TABLE d.t (id INT)"
await mariadb -S /run/mysqld/second -e "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_USER = 'executor', MASTER_PASSWORD = 'secret',
    MASTER_USE_GTID = slave_pos; START SLAVE"
manage mysql 3306 3307
configure mariadb
await has_logged quorumsql-rejoin@mariadb 'runs; it is the primary'

waits() { mariadb -Ne "SHOW STATUS LIKE 'Rpl_semi_sync_master_wait_sessions'" | grep -q 1; }
crash_with_a_waiting_commit() {
    kill -STOP "$(cat /run/mysqld/second.pid)"
    mariadb -e 'INSERT INTO d.t VALUES (1)' &
    await waits
    systemctl kill --signal=KILL mariadb
    kill -CONT "$(cat /run/mysqld/second.pid)"
    await state_is mysql 3306
    await has_logged "$1" 'discarded the binary log'
    await admin "FAILOVER SWITCHOVER MYSQL HOSTGROUP 10 TO '127.0.0.1:3306'"
    await state_is mysql 3307
}
: The service brings the server back. A restart by systemd would race with it.
mkdir -p /run/units/mariadb.service.d
printf '%s\n' '[Service]' Restart=no >/run/units/mariadb.service.d/stays-down.conf
systemctl daemon-reload
crash_with_a_waiting_commit quorumsql-rejoin@mariadb
: That restart is prepared too, as is the start after a boot.
rm /run/units/mariadb.service.d/stays-down.conf
systemctl daemon-reload
systemctl stop quorumsql-rejoin@mariadb
crash_with_a_waiting_commit quorumsql-before-start@mariadb

: PostgreSQL
create() { pg_createcluster 15 "$1" --port "$2" -o wal_log_hints=on -o wal_keep_size=64MB -- --no-sync; }
install -d -o postgres /run/postgresql /var/log/postgresql
create first 5501
create second 5502
systemctl start postgresql@15-first
runuser -u postgres -- psql -p 5501 -c "CREATE ROLE monitor LOGIN PASSWORD 'secret' IN ROLE pg_monitor;
    CREATE ROLE executor LOGIN REPLICATION PASSWORD 'secret' IN ROLE pg_monitor, pg_checkpoint;
    GRANT ALTER SYSTEM ON PARAMETER primary_conninfo, synchronous_standby_names TO executor;
    GRANT EXECUTE ON FUNCTION pg_reload_conf(), pg_promote(boolean, int), pg_ls_dir(text, boolean, boolean),
    pg_stat_file(text, boolean), pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) TO executor"
rm -r /var/lib/postgresql/15/second
runuser -u postgres -- pg_basebackup -d 'host=127.0.0.1 port=5501 user=executor password=secret' -R -c fast -D /var/lib/postgresql/15/second
systemctl start postgresql@15-second
manage pgsql 5501 5502
configure postgresql@15-first --executor-password-file /run/secret
configure postgresql@15-second --executor-password-file /run/secret

: Debian does not restart a crashed PostgreSQL.
kill -KILL "$(head -n 1 /var/lib/postgresql/15/first/postmaster.pid)"
await state_is pgsql 5501
await admin "FAILOVER SWITCHOVER PGSQL HOSTGROUP 10 TO '127.0.0.1:5501'"
await state_is pgsql 5502
await systemctl is-active postgresql@15-second
ls /var/lib/quorumsql-rejoin/postgresql@15-first/discarded/*/0*
: A new host, as in docs/operate/rebuild-a-server.md#add-a-database-host. Its package has made a cluster, which does not run.
create third 5503
runuser -u postgres -- psql -p 5501 -c "CREATE ROLE app LOGIN PASSWORD 'secret'"
quorumsql ctl setup --pgsql 127.0.0.1:5501,127.0.0.1:5502,127.0.0.1:5503 --user app --password-file /run/secret | tee /run/setup
eval "$(sed -n 's/.*The command: sudo //p' /run/setup) --unit postgresql@15-third --password-file /run/secret --executor-password-file /run/secret"
quorumsql ctl failover rebuild 127.0.0.1:5503 --discard
await state_is pgsql 5503
[ -z "$(find /etc/quorumsql-rejoin -perm /077)" ]
if journalctl --unit 'quorumsql-*' | grep secret; then false; fi

: A removal ends the services, and leaves the databases able to start.
trap - EXIT
dpkg --no-triggers --purge quorumsql
if systemctl is-active quorumsql-rejoin@postgresql@15-first; then false; fi
systemctl restart postgresql@15-second
