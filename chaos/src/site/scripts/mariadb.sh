# shellcheck shell=bash disable=SC2119 # No start needs options.
# A MariaDB host. Backups and clones are dumps.

# shellcheck source=chaos/src/site/scripts/mysql-family.sh
. /run/site/scripts/mysql-family.sh

confirming=rpl_semi_sync_slave_enabled waiting=rpl_semi_sync_master_enabled

configure() {
    local loader=
    cat >$etc/my.cnf <<FILE
$(common_settings)
plugin_dir = $prefix/lib/mysql/plugin
log_slave_updates
gtid_strict_mode
binlog_format = ROW
innodb_log_file_size = 16M
FILE
    # The server of another Debian needs the libraries of that release.
    [ ! -e "$prefix/bin/ld.so" ] || loader="$prefix/bin/ld.so --library-path $prefix/lib/$(uname -m)-linux-gnu"
    printf '#!/bin/sh\nexec %s "$@"\n' "$loader $prefix/sbin/mariadbd" >/run/host/mariadbd
    chmod 755 /run/host/mariadbd
    # In place of ssh with a forced command, for the example rebuild-mariadb.
    # shellcheck disable=SC2016
    printf '#!/bin/sh\nexec socat -u "TCP:$5:22" -\n' >/run/host/ssh
    chmod 755 /run/host/ssh
    socat -U TCP-LISTEN:22,fork 'EXEC:shell stream_backup' </dev/null &>>"$log" &
}

service_section() {
    printf '%s\n' '[mariadb]' "mariadbd = ['/run/host/mariadbd', '--defaults-file=$etc/my.cnf']"
    service_keys
}

setup_options() {
    echo --bindir /run/host --server-config $etc/my.cnf \
        "--rebuild-command 'env PATH=/run/host:$prefix/bin:/usr/bin bash /run/site/scripts/rebuild-mariadb --defaults-file=$etc/my.cnf'"
}

run_server() { as_owner /run/host/mariadbd --defaults-file=$etc/my.cnf "$@"; }

client() { mariadb --no-defaults -uroot -S $socket -N --skip-ssl --binary-mode; }

despite_read_only() { sql "$1"; }

create_primary() {
    # The installer of another Debian runs only in its own root.
    local runner=() base=$prefix target=$data
    if [ -e "$prefix/bin/ld.so" ]; then
        mount --bind $data "$prefix/../mnt"
        runner=(chroot "$prefix/..") base=/usr target=/mnt
    fi
    "${runner[@]}" mariadb-install-db --no-defaults --force --basedir="$base" --datadir=$target --tmpdir=$target \
        --skip-test-db --auth-root-authentication-method=normal --innodb-log-file-size=16M
    chown -R daemon: $data
    cp -a $data $backups/empty
    launch
    create_schema 'REPLICA MONITOR, BINLOG MONITOR'
}

complete_executor() { sql 'GRANT PROCESS, CONNECTION ADMIN ON *.* TO executor REQUIRE SSL'; }

# snapshot FILE
snapshot() {
    local dump=(mariadb-dump --no-defaults -uroot -S "$socket" --skip-ssl --single-transaction)
    {
        "${dump[@]}" --master-data=2 --gtid --databases demo
        echo 'USE mysql;'
        "${dump[@]}" --no-create-info --replace mysql global_priv db
    } >"$1"
}

# load FILE
load() {
    wipe
    cp -aT $backups/empty $data
    launch
    { echo 'SET sql_log_bin = 0;' && cat "$1"; } | client
    sql "RESET MASTER; SET GLOBAL gtid_binlog_state = $(sed -n 's/^-- SET GLOBAL gtid_slave_pos=//p' "$1")
        FLUSH LOCAL PRIVILEGES"
}

# follow SOURCE
follow() {
    sql "SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos;
        CHANGE MASTER TO MASTER_HOST = '$1', MASTER_USER = 'replicator', MASTER_PASSWORD = 'replicator',
        MASTER_USE_GTID = slave_pos, ${options//SOURCE/MASTER}; START SLAVE"
}

# missing_events FILE...: the strict mode fails if the files have nothing new.
missing_events() { mariadb-binlog --no-defaults --skip-gtid-strict-mode --start-position="$(sql 'SELECT @@gtid_binlog_pos')" "$@"; }

drift_replay() { sql 'STOP SLAVE; CHANGE MASTER TO MASTER_DELAY = 3600; START SLAVE'; }

stream_backup() { exec "$prefix/bin/mariadb-backup" --defaults-file=$etc/my.cnf --backup --stream=xbstream --user=root --socket=$socket --target-dir=/run/host; }

rebuild_keys() {
    echo "command = ['env', 'PATH=/run/host:$prefix/bin:/usr/bin', 'bash', '/run/site/scripts/rebuild-mariadb', '--defaults-file=$etc/my.cnf']"
}

join_other_cluster() {
    sql "STOP SLAVE; RESET SLAVE ALL; RESET MASTER; SET GLOBAL gtid_slave_pos = '';
        SET server_id = 999; CREATE DATABASE only_on_this_host"
}

# create_tenants COUNT: also the function `fail`, which raises an error after some seconds.
create_tenants() {
    local server
    for server in db1 db2 db3; do on $server trust_function_creators; done
    query "GRANT ALL ON \`tenant%\`.* TO demo@'192.0.2.%';
        $(for_tenants "$1" "CREATE DATABASE @; CREATE TABLE @.visits (id BIGINT PRIMARY KEY, seen DATETIME);
            CREATE TRIGGER @.touch BEFORE INSERT ON @.visits FOR EACH ROW SET NEW.seen = NOW();")
        DELIMITER //
        CREATE FUNCTION fail(code INT, seconds INT) RETURNS INT NO SQL
            BEGIN DO SLEEP(seconds); SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = code; RETURN 0; END//"
}

# Lets the application create triggers.
trust_function_creators() {
    echo log_bin_trust_function_creators >>$etc/my.cnf
    sql 'SET GLOBAL log_bin_trust_function_creators = 1'
}

# The accounts are for the whole network.
admit_node() { :; }

# end_sessions USER: all but those of replicas. A session may end by itself meanwhile.
end_sessions() {
    local id
    for id in $(sql "SELECT id FROM information_schema.processlist WHERE user = '$1' AND command <> 'Binlog Dump'"); do
        sql "KILL SOFT $id" || true
    done
}
