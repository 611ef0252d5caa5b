#!/usr/bin/env bash
# Run as postgres on __NEW_HOST__, the new primary. This file holds a password.
#
# Copies the old primary, upgrades the copy with pg_upgrade, rebuilds the indexes whose collation has
# changed, closes the copy to clients, and subscribes it to the old side.
# The new server gets the old primary's settings, pg_hba.conf and pg_ident.conf.
# shellcheck source-path=SCRIPTDIR

OLD_ID=__OLD_ID__
OLD_VERSION=__OLD_VERSION__
PUBLISHER_HOST=__OLD_HOST__
PUBLISHER_PORT=__OLD_PORT__
HOST=__NEW_HOST__
PORT=__NEW_PORT__
OLD_BIN=__OLD_BIN__
NEW_BIN=__NEW_BIN__
DATA=__DATA__
OLD_SERVERS=(__OLD_SERVERS__)
NEW_SERVERS=(__NEW_SERVERS__)
DATABASES=(__DATABASES__)
RUN_AS_OWNER=(__RUN_AS_OWNER__)
SUPERUSER=__SUPERUSER__
INITDB_OPTIONS=(__INITDB_OPTIONS__)
HAS_CHECKSUMS=__HAS_CHECKSUMS__
HBA_TYPE=__HBA_TYPE__
CONNECTION_OPTIONS=__CONNECTION_OPTIONS__
PASSWORD=__PASSWORD__

# Lines for postgresql.conf, which override the old primary's settings.
own_settings() {
    cat <<'SETTINGS'
__SETTINGS__
SETTINGS
}

# These settings belong to the old server's files, its WAL archive or its standbys.
NOT_INHERITED='data_directory|config_file|hba_file|ident_file|external_pid_file|cluster_name|port|listen_addresses'
NOT_INHERITED+='|archive_command|archive_library|archive_cleanup_command|restore_command|recovery_end_command'
NOT_INHERITED+='|recovery_target.*|primary_.*|synchronous_standby_names|synchronized_standby_slots'

main() {
    check
    if ! is_built; then
        begin_work
        SOCKETS=$(mktemp -d)
        read_configuration
        if [ ! -e upgraded ]; then
            create_cluster
            copy_primary
            upgrade_copy
        fi
        subscribe_databases
        configure
        end_work
    fi
    start_server
    within 60 is_subscribed || stop "a subscription does not connect; see $LOG. If the old side has lost its slots, stop this server and move $DATA away"
    say "Done. $HOST:$PORT follows $PUBLISHER_HOST:$PUBLISHER_PORT."
}

check() {
    require_new_host
    if [ ! -x "$OLD_BIN/postgres" ] || [ "$(major_version "$OLD_BIN")" != "$OLD_VERSION" ]; then
        stop "$OLD_BIN has no PostgreSQL $OLD_VERSION; install it, or correct OLD_BIN in this script"
    fi
    [ "$NEW_VERSION" -ge "$OLD_VERSION" ] || stop "$NEW_BIN has PostgreSQL $NEW_VERSION, which is older than $OLD_VERSION"
    require_publisher
    [ "$(on_publisher postgres "$IDENTIFIER")" = "$OLD_ID" ] || stop "wrong server: $PUBLISHER_HOST is not of the old side"
    [ "$(on_publisher postgres "$IS_FOLLOWING")" = f ] || stop 'the cutover has happened: the old side follows the new side'
}

SLOTS="FROM pg_replication_slots WHERE slot_name ^@ 'quorumsql_cutover_' AND wal_status <> 'lost'"

is_subscribed() { [ "$(on_publisher postgres "SELECT count(*) $SLOTS AND active")" = "${#DATABASES[@]}" ]; }

# slot_of DATABASE POSITION: prints the slot that has all the database's changes from the position on.
slot_of() {
    local slot
    slot=$(on_publisher "$1" "SELECT slot_name $SLOTS AND database = current_database() AND NOT active AND confirmed_flush_lsn <= $2")
    [ -n "$slot" ] ||
        stop "the database $1 has no free slot that is older than the copy; stop any earlier copy, delete $WORK, and run 1-publish.sh again"
    echo "$slot"
}

# Writes the new server's postgresql.conf, pg_hba.conf and pg_ident.conf into WORK.
read_configuration() {
    local left_out
    on_publisher postgres 'SELECT settings FROM quorumsql_cutover.configuration()' >old-settings
    postgres --describe-config | cut -f 1 | tr '[:upper:]' '[:lower:]' >known-settings
    : >left-out
    {
        echo "# The settings of $PUBLISHER_HOST:$PUBLISHER_PORT"
        awk -v excluded="^($NOT_INHERITED)\$" 'NR == FNR { known[$1]; next }
            $1 !~ excluded && ($1 in known || $1 ~ /\./) { print; next }
            $3 != "\047\047" && $1 !~ /_file$|^(port|listen_addresses|data_directory)$/ { print $1 >"left-out" }' known-settings old-settings
        echo "$BUILT"
        echo "port = $PORT"
        listen_setting "$(sed -n "s/^listen_addresses = '\(.*\)'/\1/p" old-settings)"
        # Version 18 has a limit of its own for what max_replication_slots limited before.
        if [ "$OLD_VERSION" -lt 18 ] && [ "$NEW_VERSION" -ge 18 ]; then
            sed -n 's/^max_replication_slots /max_active_replication_origins /p' old-settings
        fi
        # A job would write on the following side.
        if grep -q '^shared_preload_libraries .*pg_cron' old-settings; then echo 'cron.launch_active_jobs = off'; fi
        own_settings
    } >postgresql.conf
    left_out=$(paste -sd ' ' left-out)
    if [ -n "$left_out" ]; then say "Not inherited from $PUBLISHER_HOST: $left_out"; fi

    # A file that the old host includes must not be missed in silence.
    local strict='s/^[[:space:]]*include_if_exists/include/'
    on_publisher postgres 'SELECT ident FROM quorumsql_cutover.configuration()' | sed "$strict" >pg_ident.conf
    mover_lines "$PUBLISHER_HOST" >pg_hba.conf
    on_publisher postgres 'SELECT hba FROM quorumsql_cutover.configuration()' |
        sed -e "/$HBA_MARK\$/d" -e "$strict" | repeat_rules_for_new_servers >>pg_hba.conf
}

# A rule of pg_hba.conf that names one old server also applies to each new server.
repeat_rules_for_new_servers() {
    local server old='' new=''
    for server in "${OLD_SERVERS[@]}"; do old+=" ${server%:*} $(addresses "${server%:*}" || true)"; done
    for server in "${NEW_SERVERS[@]}"; do new+=" $(addresses "${server%:*}" || echo "${server%:*}")"; done
    awk -v old=" ${old//$'\n'/ } " -v new="${new//$'\n'/ }" '{ print }
        /^[ \t]*host/ && !/\\$/ && index(old, " " $4 " ") && ($4 ~ /\// || $4 !~ /^[0-9.]+$|:/) {
            match($0, /^[ \t]*[^ \t]+[ \t]+[^ \t]+[ \t]+[^ \t]+[ \t]+/)
            count = split(new, address, " ")
            for (i = 1; i <= count; i++) {
                rule = substr($0, 1, RLENGTH) address[i] substr($0, RLENGTH + length($4) + 1)
                if (rule != $0 && !seen[rule]++) print rule
            }
        }'
}

# isolate DIRECTORY: lets the server there run without the network, the WAL archive and subscriptions.
isolate() {
    grep -E '^(shared_preload_libraries|max_(prepared_transactions|locks_per_transaction|replication_slots)|[a-z0-9_]+\.[^ ]+) ' \
        postgresql.conf >"$1/postgresql.conf" || true
    printf '%s\n' "listen_addresses = ''" 'max_logical_replication_workers = 0' >>"$1/postgresql.conf"
    echo 'local all all trust' >"$1/pg_hba.conf"
    : >"$1/postgresql.auto.conf"
}

# setting NAME: prints the value that the new server will have.
setting() { postgres -D data -c config_file="$WORK/postgresql.conf" -C "$1"; }

TLS_FILES=(ssl_cert_file ssl_key_file ssl_ca_file ssl_crl_file ssl_dh_params_file)

# Runs before the copy, so that a missing locale or a wrong setting shows at once.
create_cluster() {
    local name file has_tls options=("${INITDB_OPTIONS[@]}")
    if $HAS_CHECKSUMS; then
        options+=(--data-checksums)
    elif [ "$NEW_VERSION" -ge 18 ]; then
        options+=(--no-data-checksums)
    fi
    rm -rf data
    logged initdb -D data --username="$SUPERUSER" --auth=trust --no-sync "${options[@]}"
    isolate data
    has_tls=$(setting ssl) || stop "PostgreSQL $NEW_VERSION refuses a setting; override it in own_settings in this script"
    if [ "$has_tls" = off ]; then return; fi
    for name in "${TLS_FILES[@]}"; do
        file=$(setting "$name")
        [[ $file != /* || -r $file ]] || stop "this host lacks $file, which $name names"
    done
}

# Ends with the copy's last WAL position in the file fork. pg_upgrade renames pg_control when it
# begins to link the files, and until then a second run can use the same copy.
copy_primary() {
    local database
    if [ -s fork ] && [ -e copy/global/pg_control ]; then
        say "Using the copy in $WORK; delete that directory for a new copy"
        return
    fi
    for database in "${DATABASES[@]}"; do
        slot_of "$database" 'pg_current_wal_lsn()' >/dev/null
        note_collations "$database"
    done
    say "Copying $PUBLISHER_HOST:$PUBLISHER_PORT"
    rm -rf copy fork
    PGPASSWORD=$PASSWORD logged "$OLD_BIN/pg_basebackup" -w -d "$(conninfo postgres)" -D copy --checkpoint=fast
    # With the primary's settings, the copy would write into the primary's WAL archive.
    isolate copy
    printf '%s\n' "restore_command = 'false'" 'hot_standby = off' >>copy/postgresql.conf
    touch copy/recovery.signal
    logged "$OLD_BIN/postgres" --single -D copy postgres
    cat copy/pg_wal/*.history | tail -n 1 | cut -f 2 >fork
}

upgrade_copy() {
    say "Upgrading the copy from PostgreSQL $OLD_VERSION to $NEW_VERSION"
    PGHOST=$SOCKETS logged pg_upgrade --link --username="$SUPERUSER" --socketdir="$SOCKETS" \
        --old-bindir="$OLD_BIN" --old-datadir=copy --new-datadir=data ||
        stop "pg_upgrade has failed; its files are in $WORK. If you fix the cause on the old side, delete that directory"
    touch upgraded
}

subscribe_databases() {
    local index slot fork
    local -x PGHOST=$SOCKETS PGUSER=$SUPERUSER
    fork=$(cat fork)
    isolate data
    grep -E '^(max_active_replication_origins|maintenance_work_mem) ' postgresql.conf >>data/postgresql.conf || true
    logged pg_ctl -D data -l "$WORK/server.log" -o "-p $PORT -k '$SOCKETS'" -t 600 start
    rebuild_indexes
    say 'Gathering statistics'
    PGOPTIONS='-c statement_timeout=0' logged vacuumdb -p "$PORT" --all --analyze-only
    # The copy may be older than these scripts and their password.
    PASSWORD=$PASSWORD sql postgres <<'SQL'
\getenv password PASSWORD
ALTER ROLE mover PASSWORD :'password';
SQL
    for index in "${!DATABASES[@]}"; do
        say "Closing and subscribing the database ${DATABASES[index]}"
        slot=$(slot_of "${DATABASES[index]}" "'$fork'")
        sql postgres -v name="${DATABASES[index]}" <<<'ALTER DATABASE :"name" CONNECTION LIMIT 0'
        subscribe "${DATABASES[index]}" "${RUN_AS_OWNER[index]}" "$slot" "$fork"
    done
    logged pg_ctl -D data -t 600 stop
}

configure() {
    local name file
    for name in "${TLS_FILES[@]}"; do
        file=$(setting "$name")
        if [[ $file != /* && $file != *..* && -f copy/$file ]]; then install -D -m 600 "copy/$file" "data/$file"; fi
    done
    cp postgresql.conf pg_hba.conf pg_ident.conf data
}

. parts/common.sh
. parts/database.sh
. parts/admit.sh
. parts/new_server.sh
. parts/debian.sh
. parts/collations.sh
. parts/subscribe.sh

on_exit() {
    if [ -z "${SOCKETS:-}" ]; then return; fi
    if [ -e "$WORK/data/postmaster.pid" ]; then pg_ctl -D "$WORK/data" -s stop; fi
    rm -rf "$SOCKETS"
}

main </dev/null
