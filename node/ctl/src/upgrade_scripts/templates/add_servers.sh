#!/usr/bin/env bash
# Run where you ran `quorumsql ctl failover scripts`.
#
# Adds the new servers to the domain, where they get no traffic before the cutover. Then checks the
# cutover, and compares the data of both sides. Takes --accept CAUSES, as the cutover does.
# shellcheck source-path=SCRIPTDIR

OLD_ID=__OLD_ID__
WRITER_HOSTGROUP=__WRITER_HOSTGROUP__
READER_HOSTGROUP=__READER_HOSTGROUP__
CTL=(__CTL__)
# Each new server inherits the rows of the old server at the same place in this list.
NEW_SERVERS=(__NEW_SERVERS__)
MODELS=(__MODELS__)

main() {
    local index found statements=''
    [[ $# = 0 || $1 = --accept || $1 = --accept=* ]] || stop 'the only option is --accept CAUSES'
    found=$(value "SELECT cluster_identity $DOMAIN")
    [ "$found" = "$OLD_ID" ] || stop "wrong cluster: the old side does not serve hostgroup $WRITER_HOSTGROUP"
    for index in "${!NEW_SERVERS[@]}"; do
        found=$(value "SELECT count(*) FROM pgsql_servers WHERE $IN_DOMAIN AND $(is_server "${MODELS[index]}")")
        [ "$found" != 0 ] || stop "${MODELS[index]} has left the domain; correct MODELS in this script"
        say "Adding ${NEW_SERVERS[index]} with the settings of ${MODELS[index]}"
        statements+=$(inherit "${NEW_SERVERS[index]}" "${MODELS[index]}")
    done
    change_servers "$statements"
    say 'Checking the cutover, and comparing the data'
    within 60 is_settled || true
    prepare --compare "$@"
}

# inherit NEW OLD: prints the statements that copy the old server's rows, unless the new server has them.
inherit() {
    copy_rows "$1" "$2" pgsql_servers "$IN_DOMAIN" \
        'hostgroup_id, status, weight, compression, max_connections, max_replication_lag, use_ssl, max_latency_ms, comment'
    copy_rows "$1" "$2" pgsql_servers_ssl_params true \
        'username, ssl_ca, ssl_cert, ssl_key, ssl_capath, ssl_crl, ssl_crlpath, ssl_cipher, ssl_protocol_version_range, comment'
    copy_rows "$1" "$2" failover_servers "protocol = 'pgsql'" 'protocol, promotion_rule, promotion_weight, segment, comment'
}

# copy_rows NEW OLD TABLE CONDITION COLUMNS
copy_rows() {
    echo "INSERT OR IGNORE INTO $3 (hostname, port, $5) SELECT '${1%:*}', ${1##*:}, $5 FROM $3 WHERE $4 AND $(is_server "$2");"
}

prepare() { "${CTL[@]}" failover prepare --protocol pgsql --hostgroup "$WRITER_HOSTGROUP" --to "${NEW_SERVERS[0]}" "$@"; }

# The nodes need a moment to see the new servers, and the new side needs one to catch up.
is_settled() {
    local findings
    findings=$(prepare 2>/dev/null) || [[ -n $findings && $'\n'$findings != *$'\n'refuse* ]]
}

. parts/common.sh
. parts/admin.sh

main "$@" </dev/null
