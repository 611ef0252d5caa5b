# shellcheck shell=bash
# Sourced by deploy/testing/programs.sh.

# For --long: the servers' own tests, which node/tests/server_suites runs through a node.
install_server_suites() {
    server_packages mariadb-test mariadb-test-data
    unpack "${debian_root:?}" "postgresql-server-dev-${postgres_major:?}"
    # shellcheck disable=SC2016 # apt expands them.
    install_postgres_suite "$postgres_major" "$(debian_sources 'deb-src $(REPO_URI) $(RELEASE) main')" \
        "$debian_root/usr/include/postgresql/$postgres_major/server" "${debian_postgres:?}/lib"
}

install_postgres_18_suite() {
    local prefix=${site_programs:?}/postgresql-18
    install_postgres_suite 18 "deb-src $(debian_mirror) sid main" "$prefix/include/server" "$prefix/lib"
}

# install_postgres_suite VERSION SOURCES HEADERS LIBRARIES
# Debian has PostgreSQL's regression tests only in the source package.
install_postgres_suite() {
    local suite=$QUORUMSQL_POSTGRES_SUITE/$1
    [ -e "$suite/installed" ] && return
    packages bzip2
    say "installing the regression tests of PostgreSQL $1"
    rm -rf "$suite"
    from_sources "$2" with_apt download_source "postgresql-$1" "$suite/apt"
    tar -xf "$suite"/apt/*.orig.tar.* -C "$suite" --strip-components=4 --wildcards '*/src/test/regress' ||
        die "cannot unpack PostgreSQL's regression tests"
    rm -r "$suite/apt"
    # conda-forge builds with an old C library, which still has this header.
    echo '#include <locale.h>' >"$suite/xlocale.h"
    cc -shared -fPIC -D_GNU_SOURCE -I"$suite" -I"$3" -I"$3/.." -o "$suite/regress.so" "$suite/regress.c" ||
        die "the library of PostgreSQL's regression tests does not build"
    ln -s "$4/autoinc.so" "$4/refint.so" "$suite/"
    touch "$suite/installed"
}
