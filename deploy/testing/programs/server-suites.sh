# shellcheck shell=bash
# Sourced by deploy/testing/programs.sh.

# For --long: the servers' own tests, which node/tests/server_suites runs through a node.
install_server_suites() {
    server_packages mariadb-test mariadb-test-data
    install_postgres_suite
}

# Debian has PostgreSQL's regression tests only in the source package.
install_postgres_suite() {
    local suite=$QUORUMSQL_POSTGRES_SUITE libraries=${debian_postgres:?}/lib
    [ -e "$suite/installed" ] && return
    unpack "${debian_root:?}" "postgresql-server-dev-${postgres_major:?}"
    packages bzip2
    say "installing the regression tests of PostgreSQL $postgres_major"
    rm -rf "$suite"
    # shellcheck disable=SC2016 # apt expands them.
    from_sources "$(debian_sources 'deb-src $(REPO_URI) $(RELEASE) main')" \
        with_apt download_source "postgresql-$postgres_major" "$suite/apt"
    tar -xf "$suite"/apt/*.orig.tar.* -C "$suite" --strip-components=4 --wildcards '*/src/test/regress' ||
        die "cannot unpack PostgreSQL's regression tests"
    rm -r "$suite/apt"
    cc -shared -fPIC -D_GNU_SOURCE -I"$debian_root/usr/include/postgresql/$postgres_major/server" \
        -o "$suite/regress.so" "$suite/regress.c" || die "the library of PostgreSQL's regression tests does not build"
    ln -s "$libraries/autoinc.so" "$libraries/refint.so" "$suite/"
    touch "$suite/installed"
}
