# shellcheck shell=bash
# Sourced by deploy/testing/programs.sh: the database servers and proxies of this Debian release.

# Outside the checkout, which the servers' account may be unable to enter.
servers=/var/cache/quorumsql-test
debian_release=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
debian_root=$servers/$debian_release
if [ "$debian_release" = trixie ]; then postgres_major=17; else postgres_major=15; fi
debian_postgres=$debian_root/usr/lib/postgresql/$postgres_major

locate_debian_servers() {
    local libraries modules
    libraries=$debian_root/usr/lib/$(uname -m)-linux-gnu
    modules=("$libraries"/perl5/*)
    export QUORUMSQL_DEBIAN_ROOT=$debian_root
    export QUORUMSQL_POSTGRES=${QUORUMSQL_POSTGRES:-$debian_postgres/bin}
    export PATH=$debian_postgres/bin:$debian_root/usr/bin:$debian_root/usr/sbin:$PATH:/usr/sbin
    export LD_LIBRARY_PATH=$libraries${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}
    export MARIADB_PLUGIN_DIR=$libraries/libmariadb3/plugin PERL5LIB=${modules[0]}
    export LUA_PATH="$debian_root/usr/share/sysbench/?.lua;;"
}

server_packages() { unpack_with_libraries "$debian_root" "$@"; }

install_mariadb_and_postgres() {
    # libmariadb3 too, because its dependency mariadb-common would take over /etc/mysql/my.cnf.
    # libdbi-perl would upgrade Perl.
    server_packages libmariadb3 libdbi-perl libdbd-mariadb-perl \
        mariadb-{server,client}{,-core} mariadb-backup galera-4 postgresql{,-client}-"$postgres_major"
}

# The extensions of dataplane/tests/extensions.
install_postgres_extensions() {
    local control
    server_packages postgresql-"$postgres_major"-{postgis-3,postgis-3-scripts,partman,cron} "postgresql-plpython3-$postgres_major"
    # The package's script would make these links.
    for control in "$debian_root/usr/share/postgresql/$postgres_major"/extension/*-3.control; do
        ln -sfnr "$control" "${control%-3.control}.control"
    done
    install_debian_pgvector
}

# For --long: the services' units and accounts, which two tests install in their sandboxes.
install_server_units() {
    server_packages mysql-common mariadb-common postgresql-common postgresql-client-common
    packages adduser ssl-cert ucf
}
