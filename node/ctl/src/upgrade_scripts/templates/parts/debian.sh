# shellcheck shell=bash
# ---- Debian's and Ubuntu's packages ----

# Their service starts only the clusters in /etc/postgresql, and reads the configuration there. So
# the new server becomes such a cluster, named after its data directory.
CLUSTERS=${PG_CLUSTER_CONF_ROOT:-/etc/postgresql}
CLUSTER=${DATA##*/}
CLUSTER=${CLUSTER//[^[:alnum:]_.]/_}

is_debian() {
    [ -z "${PLAIN_LAYOUT:-}" ] && command -v pg_createcluster >/dev/null &&
        [ "$NEW_BIN" -ef "/usr/lib/postgresql/$NEW_VERSION/bin" ]
}

# Like pg_upgradecluster, this leaves it to the DBA to drop a cluster, which may hold data.
require_no_other_cluster() {
    local clusters version name its_port status rest place drop
    for place in "$CLUSTERS" /var/log/postgresql; do
        [ -w "$place" ] ||
            stop "pg_createcluster cannot write to $place; work as postgres, or set PLAIN_LAYOUT=1 if Debian's service is not to run this server"
    done
    clusters=$(pg_lsclusters --no-header --start-conf)
    while read -r version name its_port status rest; do
        drop="Or, if that cluster holds nothing that you need, delete it with: sudo pg_dropcluster --stop $version $name"
        if [[ $version/$name = "$NEW_VERSION/$CLUSTER" || $rest = *" $DATA "* ]]; then
            stop "the cluster in $CLUSTERS/$version/$name has the new server's name or data directory; correct DATA in this script. $drop"
        elif [[ $its_port = "$PORT" && $status = *auto* ]]; then
            stop "the cluster in $CLUSTERS/$version/$name takes port $PORT at each boot; give it another port. $drop"
        fi
    done <<<"$clusters"
}

# pg_createcluster adopts the data directory, and moves its configuration files. The defaults for new
# clusters would replace inherited settings.
register_cluster() {
    local sockets
    sockets=$(postgres -D "$DATA" -C unix_socket_directories)
    say "Creating the cluster $NEW_VERSION/$CLUSTER, with its configuration in $CLUSTERS/$NEW_VERSION/$CLUSTER"
    (
        umask 022
        pg_createcluster --quiet --createclusterconf=/dev/null --datadir="$DATA" --port="$PORT" \
            -o cluster_name=%v/%c -o add_include_dir=conf.d -o unix_socket_directories="$sockets" \
            "$NEW_VERSION" "$CLUSTER" >/dev/null
    )
    sync "$CLUSTERS/$NEW_VERSION/$CLUSTER"/{*.conf,.}
}

start_cluster() {
    if [ -e "$DATA/postgresql.conf" ]; then register_cluster; fi
    say "Starting the cluster $NEW_VERSION/$CLUSTER, with the log $LOG"
    pg_ctlcluster "$NEW_VERSION" "$CLUSTER" start -- -t 600 ||
        stop "the server does not start; correct its configuration in $CLUSTERS/$NEW_VERSION/$CLUSTER"
    if [ -d /run/systemd/system ]; then
        say "note: to hand the server to systemd before the next boot, run as root: pg_ctlcluster $NEW_VERSION $CLUSTER stop; systemctl daemon-reload; systemctl start postgresql@$NEW_VERSION-$CLUSTER"
    fi
}
