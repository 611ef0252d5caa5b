# shellcheck shell=bash
# Sourced by deploy/programs.sh: what each tier of the tests installs.
#
# Installers run side by side in lanes. Those that write to one directory, or need each other, share a lane.

# Runs a command as a job that Ctrl-C ends. A script's jobs ignore it otherwise.
in_background() { (trap - INT QUIT && "$@") & }

# side_by_side LANE...: runs the functions at once and waits for all, so that dpkg is never cut off.
side_by_side() {
    local lane job jobs=() status=0 errors_file
    errors_file=$(mktemp)
    for lane in "$@"; do
        in_background "$lane"
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do wait "$job" || status=1; done
    # Once more, since the output of the other lanes has buried them.
    cat "$errors_file" >&2
    rm "$errors_file"
    return "$status"
}

first_tier_lanes=(debian_servers vector_servers toxiproxy test_tools install_browser install_embedding_model)

install_first_tier() { side_by_side "${first_tier_lanes[@]}"; }

install_all_tiers() {
    install_first_tier &&
        side_by_side debian_programs other_servers_and_clients python_programs go_clients java_programs node_programs \
            install_unigram_tokenizer &&
        if [ -n "${QUORUMSQL_LONG:-}" ]; then
            side_by_side install_patroni install_long_applications install_mcp_conformance install_multilingual_model \
                install_older_mysql install_server_suites install_kubernetes install_mcp_hosts
        fi
}

debian_servers() {
    # The versioned packages are named too: an upgrade of `postgresql-client` leaves psql as it is.
    newest_packages mariadb-server mariadb-client postgresql-15 postgresql-client postgresql-client-15 libpq5 \
        curl ca-certificates iproute2 util-linux nftables libfaketime openssl xz-utils
}

# Workload control and retrieval need servers with a vector type.
vector_servers() {
    install_newer_mariadb
    install_pgvector
}

test_tools() {
    install_nextest
    install_linters
}

debian_programs() {
    newest_packages galera-4 rsync lsof haproxy sysbench gdb libdbd-mariadb-perl pgbouncer prometheus-pgbouncer-exporter slapd
    install_package_judges
    install_observers
}

other_servers_and_clients() {
    install_mysql9
    install_newer_psql
    install_grpcurl
    install_cargo_deny
    install_newer_mariadb_plugins
}

python_programs() {
    python_clients
    install_django
    ansible_modules
    install_mcp_sdks
}

java_programs() {
    java_clients
    install_mysql_drivers
}

node_programs() {
    node_clients
    dolphie
}
