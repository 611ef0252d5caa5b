# shellcheck shell=bash
# Sourced by deploy/testing/programs.sh: the servers that only Debian sid or experimental has. Each is
# unpacked with its own libraries, and looks to the tests like a server from conda-forge.

# unpack_from_sid ROOT NAME...: the packages, and all libraries that they need.
unpack_from_sid() {
    local mirror
    mirror=$(debian_mirror)
    from_sources "deb $mirror sid main"$'\n'"deb $mirror experimental main" unpack_with_own_libraries "$@"
}

unpack_with_own_libraries() {
    local libraries
    apt_sources+=(-o Dir::State::status=/dev/null -o "Dir::Etc::Preferences=${apt_state:?}/preferences")
    # Before a release, only experimental has the libpq that the new programs need.
    printf 'Package: libpq5\nPin: release a=experimental\nPin-Priority: 500\n' >"$apt_state/preferences"
    mapfile -t libraries < <(with_apt own_apt apt-get install --simulate --no-install-recommends "${@:2}" |
        awk '$1 == "Inst" && $2 ~ /^(lib|zlib)/ && $2 !~ /perl/ { print $2 }')
    [ ${#libraries[@]} -gt 0 ] || cannot_get Debian "${*:2}"
    unpack "$@" "${libraries[@]}"
}

# wrap ROOT PROGRAM WRAPPER NAME: a script that runs the program under NAME, with the C library of ROOT.
wrap() {
    local libraries
    libraries=$1/usr/lib/$(uname -m)-linux-gnu
    cat >"$3" <<SCRIPT
#!/bin/sh
exec $(echo "$libraries"/ld-linux-*) --library-path $libraries --argv0 $4 $2 "\$@"
SCRIPT
    chmod 755 "$3"
}

install_newest_postgres() {
    local prefix=${site_programs:?}/postgresql-19 program
    local root=$prefix.root
    local home=$root/usr/lib/postgresql/19
    [ -e "$prefix" ] && return
    rm -rf "$root"
    unpack_from_sid "$root" postgresql{,-client}-19 pgbackrest
    # The programs find each other beside themselves, so the wrappers take their place.
    mv "$home/bin" "$home/programs"
    mkdir "$home/bin" || die "cannot write to $home"
    for program in "$home"/programs/* "$root/usr/bin/pgbackrest"; do
        wrap "$root" "$program" "$home/bin/${program##*/}" "$home/bin/${program##*/}"
    done
    ln -s "$home" "$prefix"
}

install_newest_mysql() {
    local prefix=$site_programs/mysql-9.7 program
    local root=$prefix.root
    [ -e "$prefix/share" ] && return
    unpack_from_sid "$root" mysql-{server,client}{,-core}
    mkdir -p "$prefix"/{bin,lib}
    for program in "$root"/usr/{bin,sbin}/mysql*; do
        wrap "$root" "$program" "$prefix/bin/${program##*/}" "$program"
    done
    ln -sf "$root"/usr/lib/mysql{,/plugin} "$prefix/lib/"
    ln -s "$root/usr/share" "$prefix/share"
}
