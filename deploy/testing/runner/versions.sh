# shellcheck shell=bash
# Sourced by deploy/test: pooling, the split, setup and promotion on one version of a server.
# docs/start/install.md#supported-database-servers shows the result.

server_versions=(postgresql-{14,15,16,17,18,19} mysql-{5.7,8.0,8.4,9,9.7} mariadb-{10.11,11.8})

is_too_old_to_manage() { [[ $1 == postgresql-14 || $1 == mysql-5.7 ]]; }

is_of_this_debian() {
    [[ $1 == "postgresql-${postgres_major:?}" || ($1 == mariadb-10.11 && ${debian_release:?} == bookworm) ]]
}

install_version() {
    install_nextest
    vector_and_older_servers
    server_packages haproxy
    install_pgbackrest
    case "$1" in
        mariadb-11.8) install_newer_mariadb ;;
        postgresql-19) install_newest_postgres ;;
        mysql-9.7) install_newest_mysql ;;
        *) is_of_this_debian "$1" || conda_server "$1" ;;
    esac
}

# The variable that makes the harness start this version.
version_variable() {
    is_of_this_debian "$1" && return
    case "$1" in
        postgresql-*) echo "QUORUMSQL_POSTGRES=${site_programs:?}/$1/bin" ;;
        mysql-*) echo "QUORUMSQL_MYSQL9=$site_programs/$1" ;;
        mariadb-*) echo "QUORUMSQL_MARIADB_ROOT=$QUORUMSQL_NEWER_MARIADB_ROOT" ;;
    esac
}

# The tests of a version, one to a line: a test binary, and the beginning of the names of its tests.
version_tests() {
    local setup=a_new_cluster
    case "$1" in
        postgresql-*)
            echo isolation clients_of_postgresql
            printf 'pgsql %s::\n' isolation state settings prepared remains stored_code split
            ;;
        mysql-*)
            echo isolation clients_of_mysql_9
            printf 'mysql %s\n' {sessions::clients,isolation::no_client,stored_code::stored_code}_of_mysql_9 mysql9_split::
            setup=mysql::mysql_9
            ;;
        mariadb-*)
            echo isolation clients_of_mariadb
            printf 'mysql %s\n' {sessions::clients,isolation::no_client,stored_code::stored_code}_of_mariadb split::
            ;;
    esac
    is_too_old_to_manage "$1" || echo "cluster setup::$setup"
}

# With --long, the newest PostgreSQL and MariaDB also get all tests of their protocol, and the drivers.
# PostgreSQL gets its own regression tests too.
version_filter() {
    version_tests "$1" | awk '{ printf "binary(%s) & test(/^%s/) | ", $1, $2 }'
    case "${QUORUMSQL_LONG:+$1}" in
        postgresql-18) echo '(binary(pgsql) | binary(isolation) | binary(compatibility) | binary(server_suites)) - test(/mysql|mariadb/)' ;;
        mariadb-11.8) echo '(binary(mysql) | binary(isolation) | binary(compatibility)) - test(/mysql_?9|pgsql|postgres/)' ;;
        *) echo 'none()' ;;
    esac
}

# A renamed test would leave the list unnoticed.
version_tests_have_run() {
    local line status=0
    while read -r line; do
        grep -qF -- "::$line" "$log" || { echo "deploy/testing/runner/versions.sh: no such test: $line"; status=1; }
    done < <(version_tests "$1")
    return "$status"
}

# `ctl setup --managed`, a switchover and the writer's crash, while clients keep a ledger of writes.
promote_on() {
    # Debug builds on a busy machine miss the default heartbeat.
    QUORUMSQL_RAFT__HEARTBEAT=1s QUORUMSQL_RAFT__ELECTION_MIN=1500ms QUORUMSQL_RAFT__ELECTION_MAX=3s TMPDIR=$(data_directory) \
        target/debug/examples/quorumsql-chaos promotion "${1%-*}" --version "${1#*-}" --seed 1 --actions switchover,crash
}

install_chosen_version() {
    install_version "$QUORUMSQL_SERVER"
    [ -n "${QUORUMSQL_LONG:-}" ] || return 0
    install_all_tiers
    [ "$QUORUMSQL_SERVER" != postgresql-18 ] || install_postgres_18_suite
}

# on_version NAME [ARG...]: ARGs go to nextest, and leave the promotion out.
on_version() {
    local version=${1:-} log=target/deploy/test-${1:-}.log
    [[ " ${server_versions[*]} " == *" $version "* ]] || die "--server takes one of: ${server_versions[*]}"
    shift
    # The harness compares QUORUMSQL_SERVER with the version that each server reports.
    # shellcheck disable=SC2046 # one assignment or none
    local -x QUORUMSQL_SERVER="$version" $(version_variable "$version")
    build_and_install install_chosen_version || return
    timed "tests on $version" tests --ignore-default-filter -E "$(version_filter "$version")" "$@"
    [ $# -eq 0 ] || return 0
    check "list of tests for $version" version_tests_have_run "$version"
    is_too_old_to_manage "$version" || check "promotion on $version" promote_on "$version"
}
