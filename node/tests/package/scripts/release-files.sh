# shellcheck shell=bash
# The checksums of a release, and what its three formats hold for one architecture.
build_id() { readelf --notes "$1" | grep 'Build ID'; }

(cd "$QUORUMSQL_RELEASE" && sha256sum --check --strict SHA256SUMS)
[ "$(wc -l <"$QUORUMSQL_RELEASE/SHA256SUMS")" = "$(find "$QUORUMSQL_RELEASE" -name 'quorumsql*' | wc -l)" ]

architecture=$1 debian=$2 machine=$3
deb=("$QUORUMSQL_RELEASE"/quorumsql_*_"$debian".deb) rpm=("$QUORUMSQL_RELEASE"/*."$architecture".rpm)
mkdir -p {tar,deb,rpm}
tar -xf "$QUORUMSQL_RELEASE"/*-"$architecture".tar.gz -C tar --strip-components=1
dpkg-deb --extract "${deb[0]}" deb
rpm2archive -n - <"${rpm[0]}" | tar -x -C rpm

readelf --file-header "tar/bin/quorumsql" | grep "Machine:.*$machine"
diff -r tar "rpm/usr"
[ "$(build_id "deb/usr/bin/quorumsql")" = "$(build_id "tar/bin/quorumsql")" ]
[ "$(dpkg-deb --field "${deb[0]}" Architecture)" = "$debian" ]
[ "$(rpm --dbpath "$PWD/rpms" --query --package --queryformat '%{ARCH}' "${rpm[0]}")" = "$architecture" ]

: No package asks for more than glibc 2.28.
dpkg-deb --field "${deb[0]}" Depends | grep -F 'libc6 (>= 2.28)'
rpm --dbpath "$PWD/rpms" --query --package --requires "${rpm[0]}" >requirements
[ "$(grep -o 'GLIBC_[0-9.]*' requirements | sort -V | tail -1)" = GLIBC_2.28 ]
