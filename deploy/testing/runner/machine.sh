# shellcheck shell=bash
# Sourced by deploy/test: what this machine can run.

# Where servers and nodes keep their data. On a shared disk one test's writes stall another's fsync,
# so it is memory if there is enough, and if programs may run from there. Long runs use the disk.
data_directory() {
    local free; free=$(df --output=avail -BG /dev/shm 2>/dev/null | tail -1 | tr -dc 0-9)
    if [ -z "${TMPDIR:-}${QUORUMSQL_LONG:-}" ] && [ "${free:-0}" -ge 6 ] &&
        [ -w /dev/shm ] && ! grep -q ' /dev/shm .*noexec' /proc/mounts; then
        echo /dev/shm
    else
        echo "${TMPDIR:-/tmp}"
    fi
}

# What the installs, the builds and the servers' data take at most; without it they fail in places
# that do not say so.
room() {
    local free; free=$(df --output=avail -BG . | tail -1 | tr -dc 0-9)
    [ "$free" -ge 20 ] || echo "warning: $free GB free in $PWD; everything needs 20 GB"
}

has_kernel() { is_at_least "$(uname -r)" "$1"; }

# Where io_uring_setup is allowed, it fails for its missing argument. C is the one language that every machine here has.
has_io_uring() {
    local probe=target/deploy/has-io-uring
    [ -x $probe ] || cc -x c -o $probe - <<'C' || die "cc cannot compile a program"
#include <errno.h>
#include <unistd.h>
int main(void) { return !(syscall(425, 1, NULL) < 0 && errno == EFAULT); }
C
    has_kernel 6.1 && $probe
}

# lacks NEED: succeeds, and prints the reason, if this machine does not meet a need of .config/*.txt.
lacks() {
    case "$1" in
        io_uring) ! has_io_uring && echo "io_uring is refused here, or Linux is older than 6.1" ;;
        micromamba) ! has_micromamba && echo "micromamba is not on the PATH" ;;
        debian-12) [ "${debian_release:-}" != bookworm ] && echo "this is not Debian 12, which has MariaDB 10.11" ;;
        servers) lacks_servers ;;
        promotion) lacks_servers || lacks_versions 15 10.11 ;;
        *) die "unknown need $1" ;;
    esac
}

lacks_servers() {
    if ! grep -qsxE 'ID="?(debian|ubuntu)"?' /etc/os-release; then
        echo "MariaDB and PostgreSQL are installed only on Debian and Ubuntu"
    elif [ "$(id -u)" != 0 ]; then
        echo "only root can install MariaDB and PostgreSQL"
    elif ! setpriv --regid $((1 << 29)) --clear-groups true 2>/dev/null; then
        echo "each server gets a Unix group of its own, which a rootless container does not allow"
    else
        lacks_versions 13 10.5
    fi
}

# lacks_versions POSTGRESQL MARIADB. Where apt knows no version, the installer reports that.
lacks_versions() {
    local postgres mariadb
    postgres=$(offered_postgres) mariadb=$(offered_version mariadb-server)
    is_at_least "${postgres:-$1}" "$1" && is_at_least "${mariadb:-$2}" "$2" && return 1
    echo "they need PostgreSQL $1 and MariaDB $2, and this release has $postgres and $mariadb"
}
