# shellcheck shell=bash
# Sourced by deploy/testing/install.sh: Debian's packages. Tools and libraries are added to the system.
# Servers are only unpacked, so they cannot replace, upgrade or reconfigure those of the machine.

# apt's lists and downloads. The machine's own stay as they are.
apt_state=${programs:?}/apt
apt_sources=()

own_apt() {
    LC_ALL=C "$@" -o "Dir::State::Lists=$apt_state/lists" -o "Dir::Cache=$apt_state" \
        -o Dir::Cache::pkgcache=pkgcache.bin -o Acquire::Languages=none -o Acquire::Retries=3 \
        -o "APT::Sandbox::User=$(id -un)" "${apt_sources[@]}"
}

# Runs a function that uses apt. Installers run side by side, and apt refuses a second user.
with_apt() {
    mkdir -p "$apt_state"
    (flock 9 && update_lists && "$@") 9>"$apt_state/turn" || exit 1
}

update_lists() {
    [ -z "$(find "$apt_state/updated" -mmin -30 2>/dev/null)" ] || return 0
    mkdir -p "$apt_state"/{lists,archives}/partial
    # A broken source of another vendor is no reason to stop. A missing package is named later.
    if own_apt apt-get update -qq; then touch "$apt_state/updated"; fi
}

is_installed() { dpkg-query -Wf '${db:Status-Status}\n' "$1" 2>/dev/null | grep -qx installed; }

# offered_version NAME: the version that apt would install, such as 10.11.6 for 1:10.11.6-0+deb12u1.
offered_version() { with_apt own_apt apt-cache policy "$1" | sed -nE 's/^ *Candidate: ([0-9]+:)?([0-9.]+).*/\2/p'; }

# packages NAME...: adds the missing ones to the system.
packages() {
    local name missing=()
    for name; do is_installed "$name" || missing+=("$name"); done
    [ ${#missing[@]} -gt 0 ] || return 0
    command -v apt-get >/dev/null || die "install what Debian calls ${missing[*]}, and run this command again"
    [ "$(id -u)" = 0 ] || die "run as root: apt-get install ${missing[*]}; then run this command again"
    with_apt add_packages "${missing[@]}"
}

add_packages() {
    local install=(apt-get install --yes -qq --no-upgrade --no-install-recommends "$@") plan removed upgraded
    plan=$(own_apt "${install[@]}" --simulate) || cannot_get Debian "$*"
    removed=$(awk '$1 == "Remv" || $1 == "Purg" { printf " %s", $2 }' <<<"$plan")
    upgraded=$(awk '$1 == "Inst" && $3 ~ /^\[/ { printf " %s", $2 }' <<<"$plan")
    [ -z "$removed" ] || die "installing $* would remove$removed, so nothing was installed"
    [[ ! $upgraded =~ \ (mariadb|mysql|percona|galera|postgresql|pgbouncer) ]] ||
        die "installing $* would upgrade$upgraded, so nothing was installed"
    say "installing $*${upgraded:+; their dependencies demand a newer$upgraded}"
    install+=(--no-remove -o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confold
        -o "DPkg::Path=$PWD/deploy/testing/programs/no-services:/usr/sbin:/usr/bin:/sbin:/bin")
    fetch_from Debian "$*" own_apt "${install[@]}" --download-only
    # In a session of its own, so that Ctrl-C leaves no package half configured.
    DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 own_apt setsid --fork --wait "${install[@]}" \
        </dev/null >"$apt_state/install.log" 2>&1 || die "apt could not install $*; see $apt_state/install.log"
    rm -f "$apt_state"/archives/*.deb
}

# unpack ROOT NAME...: puts the files of the packages below ROOT, without running their scripts.
# The packages stay in ROOT/packages. Needs no privilege.
unpack() {
    local root=$1 name missing=()
    for name in "${@:2}"; do [ -e "$root/packages/$name.deb" ] || missing+=("$name"); done
    [ ${#missing[@]} -eq 0 ] || with_apt unpack_missing "$root" "${missing[@]}"
}

unpack_missing() {
    local root=$1 downloads=$1/packages/partial name link
    say "unpacking ${*:2} into $root"
    rm -rf "$downloads"
    mkdir -p "$downloads" || die "cannot write to $root"
    fetch_from Debian "${*:2}" own_apt env -C "$downloads" apt-get download -qq "${@:2}"
    for name in "${@:2}"; do
        dpkg-deb --extract "$downloads/$name"_*.deb "$root" || die "cannot unpack $name"
    done
    while IFS= read -r -d '' link; do
        if [ -e "$root$(readlink "$link")" ]; then ln -sfnr "$root$(readlink "$link")" "$link"; fi
    done < <(find "$root" -type l -lname '/*' -print0)
    find "$root" -type f -perm /6000 -exec chmod a-s {} +
    for name in "${@:2}"; do mv "$downloads/$name"_*.deb "$root/packages/$name.deb"; done
}

# unpack_with_libraries ROOT NAME...: also adds the libraries to the system that ROOT does not have.
unpack_with_libraries() {
    local root=$1 name library relation version libraries=()
    unpack "$@"
    for name in "${@:2}"; do
        while read -r library relation version _; do
            [[ $library =~ ^(lib|zlib|python3-) && $library != libjs-* ]] || continue
            # A security update may need exactly its own library, which is newer than the system's.
            if [[ $relation == '(=' ]] && is_installed "$library" &&
                [ "$(dpkg-query --show --showformat='${Version})' "$library")" != "$version" ]; then
                unpack "$root" "$library"
            fi
            [ -e "$root/packages/$library.deb" ] || libraries+=("${library%:any}")
        done < <(dpkg-deb --field "$root/packages/$name.deb" Depends | tr , '\n')
    done
    packages "${libraries[@]}"
}

# debian_sources FORMAT: the machine's sources of Debian itself, in a format of `apt-get indextargets`.
debian_sources() {
    with_apt own_apt apt-get indextargets --format "$1" 'Origin: Debian' 'Component: main' "${@:2}" | sort -u
}

# shellcheck disable=SC2016 # apt expands it.
debian_mirror() { debian_sources '$(REPO_URI)' 'Label: Debian' | head -1; }

# from_sources LINES COMMAND...: runs a function of this file with other sources than the machine's.
from_sources() {
    local key
    key=$(cksum <<<"$1")
    local apt_state=$apt_state/${key%% *}
    local apt_sources=(-o "Dir::Etc::SourceList=$apt_state/sources.list" -o Dir::Etc::SourceParts=/dev/null)
    mkdir -p "$apt_state"
    # shellcheck disable=SC2001 # Each line is changed.
    sed 's|^[a-z-]* |&[signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] |' <<<"$1" >"$apt_state/sources.list"
    "${@:2}"
}

# download_source PACKAGE FOLDER: the newest source that the mirror has; some lack those of security updates.
download_source() {
    local version
    mkdir -p "$2" && cd "$2" || return
    for version in $(own_apt apt-cache showsrc "$1" | sed -n 's/^Version: //p' | sort -urV); do
        rm -f ./*.orig.tar.*
        own_apt apt-get source -qq --download-only "$1=$version" && return
    done
    cannot_get Debian "the source of $1"
}

# bootstrap SUITE ROOT PACKAGE,...: another Debian in ROOT.
bootstrap() {
    packages debootstrap
    rm -rf --one-file-system "$2"
    mkdir -p "$2"
    debootstrap --variant=minbase --include="$3" "$1" "$2" >"$2.log" 2>&1 && touch "$2/installed"
}
