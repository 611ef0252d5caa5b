# shellcheck shell=bash
# Sourced by deploy/testing/programs.sh.

# The plugins of MariaDB 11.8 are in the package of the service, which is not installed.
install_newer_mariadb_plugins() {
    local root=$QUORUMSQL_NEWER_MARIADB_ROOT
    [ -e "$root/usr/lib/mysql/plugin/metadata_lock_info.so" ] && return
    say "installing the plugins of MariaDB 11.8"
    # shellcheck disable=SC2016 # The shell in the chroot expands them.
    chroot "$root" sh -ec 'cd "$(mktemp -d)"
        apt-get -qq update
        apt-get -qq -o APT::Sandbox::User=root download mariadb-server
        dpkg-deb --fsys-tarfile ./*.deb | tar -xC / --wildcards "*/auth_parsec.so" "*/auth_ed25519.so" "*/metadata_lock_info.so"
        rm -r "$PWD"' || cannot_get Debian "the plugins of MariaDB 11.8"
}
