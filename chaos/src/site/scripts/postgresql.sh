# shellcheck shell=bash
# A PostgreSQL host, laid out as by Debian: the data directory has no configuration.

# shellcheck source=chaos/src/site/scripts/server.sh
. /run/site/scripts/server.sh
# shellcheck source=chaos/src/site/scripts/cutover.sh
. /run/site/scripts/cutover.sh

bin=${prefix:?}/bin service_stop=stop
options="sslmode=verify-full sslrootcert=$etc/ca.pem passfile=$etc/pgpass"

replication_options() { echo "$options"; }

configure() {
    cat >$etc/postgresql.conf <<FILE
data_directory = '$data'
hba_file = '$etc/pg_hba.conf'
ident_file = '$etc/pg_ident.conf'
cluster_name = '${version:?}/main'
listen_addresses = '*'
unix_socket_directories = '/run/host'
log_line_prefix = '%m [%p] %u '
shared_buffers = 16MB
dynamic_shared_memory_type = sysv
max_connections = 200
jit = off
ssl = on
ssl_cert_file = '$etc/cert.pem'
ssl_key_file = '$etc/key.pem'
wal_level = logical
wal_log_hints = on
wal_keep_size = 2MB
min_wal_size = 2MB
max_slot_wal_keep_size = 1GB
wal_retrieve_retry_interval = 1s
archive_mode = on
archive_command = '/run/site/scripts/slow-pgbackrest push %p'
restore_command = '/run/site/scripts/slow-pgbackrest get %f "%p"'
FILE
    touch $etc/pg_ident.conf
    access_rules >$etc/pg_hba.conf
    configure_pgbackrest
}

# The executor's lines are left to `ctl setup`.
access_rules() {
    local address name
    printf 'local %s postgres trust\n' all replication
    while read -r address name; do
        case $name in
            clients) echo "host demo demo,report $address/32 scram-sha-256" ;;
            node*) echo "hostssl demo,postgres demo,monitor $address/32 scram-sha-256" ;;
            db* | spare) echo "hostssl replication replicator $address/32 scram-sha-256" ;;
        esac
    done </etc/hosts
}

configure_pgbackrest() {
    ln -sf "${QUORUMSQL_SITE_PROGRAMS:?}/pgbackrest" /run/host/pgbackrest
    # The newest PostgreSQL comes with a pgBackRest that knows it.
    if [ -x "$prefix/bin/pgbackrest" ]; then ln -sf "$prefix/bin/pgbackrest" /run/host/pgbackrest; fi
    cat >$etc/pgbackrest.conf <<FILE
[global]
repo1-path=$backups/${version:?}
repo1-bundle=y
repo1-retention-full=9
compress-type=lz4
start-fast=y
lock-path=/run/host/locks
spool-path=/run/host/spool
log-level-file=off
log-level-console=off
log-level-stderr=warn
[main]
pg1-path=$data
pg1-socket-path=/run/host
pg1-user=postgres
FILE
    # This pgBackRest is older than the release of 18.
    if [ "$version" -ge 18 ]; then echo "pg-version-force=$version" >>$etc/pgbackrest.conf; fi
}

service_section() {
    cat <<FILE
[postgresql]
bindir = "$bin"
user = "executor"
password_file = "$etc/executor-password"
replication_options = "$options"
FILE
}

setup_options() { echo --bindir "$bin" --server-config $etc/postgresql.conf --executor-password-file $etc/executor-password; }

run_server() { as_owner "$bin/postgres" -D $data -c config_file=$etc/postgresql.conf "$@"; }

has_started() { "$bin/pg_isready" -h /run/host -U postgres; }

# stop [MODE]
stop() {
    is_down || as_owner "$bin/pg_ctl" -s -D $data -m "${1:-fast}" stop
    # pg_ctl waits only for the pid file to go. `start` would take the ending process for a server.
    retry is_down
}

# sql STATEMENTS [DATABASE]
sql() { "$bin/psql" -XAtq -v ON_ERROR_STOP=1 -h /run/host -U postgres "${2:-postgres}" <<<"$1"; }

query() { sql "$1" demo; }

# holds CONDITION [DATABASE]
holds() { [ "$(sql "SELECT $1" "${@:2}")" = t ]; }

reload() { sql 'SELECT pg_reload_conf()'; }

backrest() { as_owner /run/host/pgbackrest --config=$etc/pgbackrest.conf --stanza=main "$@"; }

create_primary() {
    # With small segments, a small load outruns wal_keep_size and the archive.
    as_owner "$bin/initdb" -D $data -U postgres -A trust -E UTF8 --no-sync --wal-segsize=1
    rm $data/{postgresql,pg_hba,pg_ident}.conf
    backrest stanza-create --no-online
    launch
    sql "CREATE ROLE demo LOGIN REPLICATION PASSWORD 'demo';
        CREATE ROLE monitor LOGIN PASSWORD 'monitor' IN ROLE pg_monitor;
        CREATE ROLE replicator LOGIN REPLICATION PASSWORD 'replicator';
        CREATE ROLE report LOGIN PASSWORD 'report' IN ROLE pg_read_all_data;
        CREATE TABLESPACE fast OWNER demo LOCATION '$tablespace';
        CREATE DATABASE demo OWNER demo STRATEGY file_copy"
    query "SET ROLE demo; CREATE TABLE ledger (id BIGINT PRIMARY KEY) TABLESPACE fast;
        CREATE TABLE sales (amount INT); CREATE TABLE bulk (filler TEXT) TABLESPACE fast"
}

# The manual's optional grants, and the log that `changes` reads.
complete_executor() {
    local parameters=primary_slot_name
    [ "$version" -lt 17 ] || parameters+=,sync_replication_slots,synchronized_standby_slots,hot_standby_feedback
    sql "GRANT pg_signal_backend TO executor; GRANT ALTER SYSTEM ON PARAMETER $parameters TO executor;
        ALTER ROLE executor SET log_statement = 'all'"
}

# admit LINE...: puts lines at the top of pg_hba.conf.
admit() {
    local rules
    rules=$(<$etc/pg_hba.conf)
    printf '%s\n' "$@" "$rules" >$etc/pg_hba.conf
    is_down || reload
}

store_password() {
    echo "$1" >$etc/executor-password
    printf '*:*:*:%s\n' "executor:$1" replicator:replicator >$etc/pgpass
    chmod 600 $etc/{pgpass,executor-password}
}

# change_password USER PASSWORD
change_password() { sql "ALTER ROLE $1 PASSWORD '$2'"; }

bulk_load() { query "TRUNCATE bulk; INSERT INTO bulk SELECT repeat('x', 1000) FROM generate_series(1, 8000)"; }

# base_backup SOURCE [OPTION...]
base_backup() {
    wipe
    as_owner "$bin/pg_basebackup" -d "host=$1 user=replicator $options" -D $data -c fast --no-sync --no-manifest "${@:2}"
}

# clone SOURCE
clone() {
    base_backup "$1" -R
    launch
}

# impersonate REPLICA WRITER: runs a copy with the standby's name, which the writer admits.
impersonate() {
    base_backup "$1"
    on "$2" admit "hostssl replication executor $(address_of "$HOSTNAME")/32 scram-sha-256"
    as_owner sed -i /^sync_replication_slots/d $data/postgresql.auto.conf
    launch -c primary_slot_name=
}

end_senders() { sql 'SELECT pg_terminate_backend(pid) FROM pg_stat_replication'; }

# rejoin SOURCE:PORT: as the manual's "By hand".
rejoin() {
    stop immediate
    PGPASSWORD=$(<$etc/executor-password) as_owner quorumsql rejoin --pgdata $data --bindir "$bin" \
        --source "$1" --user executor --replication-options "$options"
    launch
}

back_up() { backrest backup --type=full; }

slow_backup() { exec "$bin/pg_basebackup" -h /run/host -U postgres -Xnone -cfast -r512k --target=blackhole; }

# The server archives by itself.
collect_logs() { :; }

flush_archive() {
    local last
    last=$(sql 'SELECT pg_walfile_name(pg_switch_wal())')
    retry holds "NOT EXISTS (SELECT FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready' AND name <= '$last.ready')"
}

# restore_replica SOURCE: from the first backup.
restore_replica() {
    wipe
    backrest restore --type=standby --recovery-option="primary_conninfo=host=$1 user=replicator $options"
    launch
}

# restore [OPTION...]: the first backup and the whole archive, as a server that stands alone.
restore() {
    wipe
    backrest restore --archive-mode=off
    launch "$@"
    retry holds 'NOT pg_is_in_recovery()'
}

# mark NAME: a point for `restore_to`.
mark() {
    sql "SELECT pg_create_restore_point('$1')"
    flush_archive
}

# restore_to NAME
restore_to() {
    wipe
    backrest restore --type=name --target="$1" --target-action=promote
    launch
    retry holds 'NOT pg_is_in_recovery()'
    sql 'ALTER SYSTEM RESET recovery_target_name; ALTER SYSTEM RESET recovery_target_action'
}

# redirect SOURCE
redirect() {
    sql "ALTER SYSTEM SET primary_conninfo = 'host=$1 user=replicator $options'; ALTER SYSTEM RESET primary_slot_name"
    reload
}

end_synchronous_commits() {
    sql 'ALTER SYSTEM RESET synchronous_standby_names'
    reload
}

admit_user() { admit "$(access_rules | grep demo,monitor)"; }

watch() { wc -c <"$log" >/run/host/watched; }

# The executor's statements since `watch` that change the server. Slots advance with every write.
changes() {
    tail -c "+$(</run/host/watched)" "$log" | sed -En "s/'[^']*'|\"[^\"]*\"//g; s/.* executor LOG: +[^:]*: //p" |
        grep -E '^(ALTER|CHECKPOINT)|pg_(reload_conf|promote|create_|copy_|drop_|terminate_|cancel_|switch_wal)' || true
}

# Each `drift_…` changes this replica behind the cluster's back.
drift_setting() {
    echo 'synchronous_commit = local' >>$etc/postgresql.conf
    sql 'ALTER SYSTEM RESET synchronous_commit'
    reload
}

drift_followers() {
    sed -Ei '/^host\S*\s+\S*replication\S*\s+"?executor/d' $etc/pg_hba.conf
    reload
}

drift_user() {
    sed -Ei 's/ demo,monitor / monitor /; /^host\S*\s+\S+\s+"?demo"?\s/d' $etc/pg_hba.conf
    reload
}

drift_replay() { sql 'SELECT pg_wal_replay_pause()'; }

drift_leftover() { sql "SELECT pg_create_physical_replication_slot('forgotten', true)"; }

restore_keys() {
    echo "command = ['/run/host/pgbackrest', '--config=$etc/pgbackrest.conf', '--stanza=main', '--type=standby', '--link-all', 'restore']"
}

# Replaces the server with one of another cluster, whose WAL has its own directory.
diverge() {
    wipe
    as_owner "$bin/initdb" -D $data -U postgres -A trust --no-sync --wal-segsize=1 --waldir=/run/host/wal
    rm $data/{postgresql,pg_hba,pg_ident}.conf
    launch -c archive_mode=off
    sql "CREATE TABLE only_on_this_host (); CREATE ROLE monitor LOGIN PASSWORD 'monitor' IN ROLE pg_monitor; CHECKPOINT"
}

prevent_rejoin() { chmod 400 $data/PG_VERSION; }

join_other_cluster() { diverge; }

# refuse_replica HOST
refuse_replica() { admit "host replication executor $(address_of "$1")/32 reject"; }

# admit_replica HOST
admit_replica() {
    sed -i "\| $(address_of "$1")/32 reject|d" $etc/pg_hba.conf
    reload
}

# miss_log WRITER: the server is stopped while the writer removes WAL, and starts without its archive.
miss_log() {
    stop
    on "$1" remove_log
    launch -c restore_command=
}

remove_log() {
    local needed
    needed=$(sql 'SELECT right(pg_walfile_name(pg_current_wal_lsn()), 16)')
    until holds "min(right(name, 16)) > '$needed' FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}\$'"; do
        bulk_load
        flush_archive
        sql "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_flush_lsn()) FROM pg_replication_slots
            WHERE slot_type = 'physical' AND NOT active AND restart_lsn IS NOT NULL; CHECKPOINT"
    done
}

# The orderly shutdown records how far the standby has replayed. The start must not see the new timeline.
restart_and_crash() {
    stop
    launch -c recovery_target_timeline=current
    crash
}

# create_tenants COUNT: also the function `fail`, which raises an error after some seconds.
create_tenants() {
    query "SET ROLE demo; BEGIN;
        CREATE FUNCTION fail(code text, seconds int) RETURNS text LANGUAGE plpgsql
            AS 'BEGIN PERFORM pg_sleep(seconds); RAISE USING ERRCODE = code; END';
        $(for_tenants "$1" "CREATE SCHEMA @; CREATE TABLE @.visits (id bigint PRIMARY KEY, seen timestamptz);
            CREATE FUNCTION @.touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.seen := now(); RETURN NEW; END';
            CREATE TRIGGER touch BEFORE INSERT ON @.visits FOR EACH ROW EXECUTE FUNCTION @.touch();")
        COMMIT"
}

# admit_node HOST
admit_node() { admit "hostssl all all $(address_of "$1")/32 scram-sha-256"; }

# end_sessions USER: all but those of replicas.
end_sessions() { sql "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '$1' AND backend_type = 'client backend'"; }
