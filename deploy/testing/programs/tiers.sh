# shellcheck shell=bash
# Sourced by deploy/testing/programs.sh: what each tier of the tests installs.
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

install_first_tier() {
    packages perl procps tzdata
    install_mariadb_and_postgres
}

install_all_tiers() {
    side_by_side vector_and_older_servers install_newer_mariadb toxiproxy test_tools install_browser install_embedding_model &&
        side_by_side debian_programs other_servers_and_clients python_programs go_clients java_programs node_programs \
            install_unigram_tokenizer &&
        if [ -n "${QUORUMSQL_LONG:-}" ]; then
            side_by_side install_long_applications install_mcp_conformance install_multilingual_model \
                install_server_suites install_kubernetes install_mcp_hosts install_server_units \
                install_site_versions benchmark_tools
        fi
}

debian_servers() {
    install_first_tier
    packages curl ca-certificates git iproute2 util-linux nftables libfaketime lsof openssl rsync xz-utils
    server_packages galera-4
}

vector_and_older_servers() {
    debian_servers
    install_pgvector
    install_older_postgres
}

test_tools() {
    install_nextest
    install_linters
}

benchmark_tools() { packages valgrind; }

debian_programs() {
    packages gdb socat
    server_packages haproxy sysbench pgbouncer prometheus-pgbouncer-exporter slapd postgresql-common postgresql-client-common
    install_package_judges
    install_observers
    install_postgres_extensions
    install_patroni
    install_pgbackrest
}

other_servers_and_clients() {
    install_mysql9
    install_site_mysql
    install_grpcurl
    install_cargo_deny
    install_actionlint
    install_mdbook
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
