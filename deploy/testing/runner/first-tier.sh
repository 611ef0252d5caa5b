# shellcheck shell=bash
# Sourced by deploy/test: the README's test command.
#
# It needs no more than the demo does. So it runs the tests with cargo itself, since nextest would
# have to be compiled first, and it leaves out jemalloc, whose build needs `make` and takes minutes.

# The unit tests of chaos are in the second tier.
first_packages=(--locked "${workspace[@]:?}" --exclude=quorumsql-{bench,chaos}
    --no-default-features --features=quorumsql-node/{local-model,otlp})

# The same tests, as a filter of nextest.
first_tier_filter() { echo "(kind(lib) - package(quorumsql-bench) | binary(embedded) | $(listed first-tier))"; }

# Fills `claims` and `claim_binaries` with the tests on real servers that this machine can run.
choose_claims() {
    local binary name need reason
    while read -r binary name need; do
        if reason=$(lacks "$need"); then
            skip "$reason" "$binary $name"
        else
            claims+=("$name") claim_binaries+=("--test=${binary#*::}")
        fi
    done < <(entries first-tier)
}

install_for_claims() { [ ${#claims[@]} -eq 0 ] || side_by_side install_first_tier; }

build_first_tier() {
    fetch_crates
    exec cargo test --no-run "${first_packages[@]}" --lib --test=embedded "${claim_binaries[@]}"
}

cargo_test() { TMPDIR=$(data_directory) cargo test --no-fail-fast --color never "${first_packages[@]}" "$@" 2>&1; }

# count_cargo_results STATUS LOG
count_cargo_results() {
    local good bad all_good=0 all_bad=0
    while read -r good bad; do
        all_good=$((all_good + good)) all_bad=$((all_bad + bad))
    done < <(sed -nE 's/^test result: .* ([0-9]+) passed; ([0-9]+) failed.*/\1 \2/p' "$2")
    count_results "$1" "$all_good" "$all_bad"
}

# What a plain `cargo test` selects, and the tests of io_uring. No server is on their PATH.
tests_without_servers() {
    local reason names left_out=() log=target/deploy/test.log
    if reason=$(lacks io_uring); then
        left_out=(--exclude=quorumsql-ring)
        mapfile -t names < <(cargo_test --lib -- --list | sed -n '/Running.*quorumsql_ring/,/ benchmarks$/s/: test$//p')
        skip "$reason" "${names[@]/#/quorumsql-ring }"
    fi
    cargo_test "${left_out[@]}" --lib --tests | tee $log
    count_cargo_results $? $log
}

tests_on_servers() {
    locate_programs
    cargo_test "${claim_binaries[@]}" -- --test-threads=2 --exact "${claims[@]}"
}

# Both kinds of tests often wait, so they run side by side.
run_first_tier() {
    local job log=target/deploy/test-servers.log
    if [ ${#claims[@]} -eq 0 ]; then tests_without_servers; return; fi
    in_background tests_on_servers >$log
    job=$!
    tests_without_servers
    wait $job
    count_cargo_results $? $log
    cat $log
}

first_tier() {
    local claims=() claim_binaries=()
    # No other command goes on with a build without Clippy, and an incremental one takes longer.
    [ -n "${RUSTC_WORKSPACE_WRAPPER:-}" ] || export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}
    choose_claims
    timed "build and installation" build_while install_for_claims build_first_tier || return
    timed "tests of the first tier" run_first_tier
}
