# shellcheck shell=bash
# Sourced by deploy/test: runs tests side by side with nextest, and reads the lists in .config.

targets=("${workspace[@]:?}" "${all_tests[@]:?}") settings=() record='' log=target/deploy/test.log

# The lines of a list in .config: a test binary, and the beginning of the names of its tests.
entries() { sed -E '/^(#|$)/d' ".config/$1.txt"; }

# The tests of such a list, as a filter of nextest.
listed() {
    entries "$1" | awk '{ printf "binary_id(=%s) & test(/^%s/) | ", $1, $2 } END { print "none()" }'
}

# nextest's default filter leaves out the tests of long-only.txt. Only its configuration can set that filter.
nextest() {
    local config=.config/nextest.toml
    if [ -z "${QUORUMSQL_LONG:-}" ]; then
        config=target/deploy/nextest.toml
        sed "/^\[profile.default\]/a default-filter = 'not ($(listed long-only))'" .config/nextest.toml >$config
    fi
    cargo nextest "$1" --config-file $config "${settings[@]}" "${targets[@]}" --color never "${@:2}"
}

# Prints `BINARY TEST` for each selected test.
list_tests() { nextest list --message-format oneline "$@"; }

# Whether each line of the lists selects a test. A renamed test would leave its list unnoticed.
lists_are_current() {
    local all list binary name status=0
    all=$(list_tests --ignore-default-filter) || return
    for list in first-tier long-only needs second-driver; do
        while read -r binary name _; do
            grep -q "^$binary $name" <<<"$all" || { echo ".config/$list.txt: no such test: $binary $name"; status=1; }
        done < <(entries "$list")
    done
    return "$status"
}

tests() { if [ -n "$record" ]; then remaining_tests "$@"; else run_tests "$@"; fi; }

# Runs the tests side by side, as .config/nextest.toml says, and adds up nextest's counts.
run_tests() {
    locate_programs
    TMPDIR=$(data_directory) NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$((3 * $(nproc)))} \
        nextest run "$@" 2>&1 | tee "$log"
    local status=${PIPESTATUS[0]} ran good
    read -r ran good < <(sed -nE 's|^ *Summary \[.*\] ([0-9]+)(/[0-9]+)? tests? run: ([0-9]+) passed.*|\1 \3|p' "$log" | tail -1)
    count_results "$status" "${good:-0}" $((${ran:-0} - ${good:-0}))
    durations+=$(sed -nE 's/^ *(PASS|LEAK|FAIL|TIMEOUT|SIG[A-Z]+) \[ *([0-9.]+)s\] \([^)]*\)/\2/p' "$log")$'\n'
}

# The tests of consensus, while openraft validates its state at each access. The node is not built again.
self_checks() {
    local targets=(--package=quorumsql-raft --lib)
    local settings=(--config=profile.dev.package.{openraft,validit}.debug-assertions=true)
    tests -E 'package(quorumsql-raft)'
}
