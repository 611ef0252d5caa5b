# shellcheck shell=bash
# Sourced by deploy/test: the parts of `--long`, and the record of what has passed.
#
# A part's folder in $records has a log TIME.COMMIT.log of each attempt, and the last `result`.

records=target/deploy/long
long_parts=()
declare -A long_commands

# long_part NAME COMMAND...
long_part() {
    long_parts+=("$1")
    long_commands[$1]=$(printf '%q ' "${@:2}")
}

# `unit` has every test that no other part has.
define_long_parts() {
    local combinations='test(/^combinations::features_work_together/)' soak='test(/^soak::/)'
    local upgrade='test(/^runbooks::long::/)'
    local apart="($combinations | $soak | $upgrade)" binaries='none()' file name
    long_part lints all_lints
    for file in */tests/*.rs */tests/*/main.rs; do
        [ -e "$file" ] || continue
        name=$(basename "${file%/main.rs}" .rs)
        long_part "${file%%/*}-$name" tests -E "binary(=$name) - $apart"
        binaries+=" | binary(=$name)"
    done
    long_part unit tests -E "not ($binaries | $apart)"
    long_part self-checks self_checks
    for name in drivers docs demo container kubernetes; do long_part "$name" "$name"; done
    for name in "${server_versions[@]:?}"; do long_part "$name" on_version "$name"; done
    long_part upgrade tests -E "$upgrade"
    long_part combinations tests -E "$combinations"
    long_part soak tests -E "$soak"
    long_part install cargo_install
    for name in x86_64 aarch64; do long_part "release-$name" release "$name"; done
}

# Fills `chosen_parts`, with all parts if none is named.
choose_parts() {
    local name
    define_long_parts
    for name in "$@"; do
        [ -n "$name" ] && [ -n "${long_commands[$name]:-}" ] || die "unknown part $name; see ./deploy/test --long list"
    done
    chosen_parts=("${@:-${long_parts[@]}}")
}

present_commit() {
    local commit
    commit=$(git rev-parse --short=8 HEAD 2>/dev/null) || { echo unknown; return; }
    if [ -n "$(git status --porcelain)" ]; then echo "$commit+edits"; else echo "$commit"; fi
}

has_passed() { grep -qs ^passed "$records/$1/result"; }

# Prints `COMMIT BINARY TEST` for each test that has passed in the folder $record.
passed_tests() {
    local file name
    for file in "$record"/*.log; do
        name=${file%.log}
        sed -nE "s/^ *(PASS|LEAK) \[ *[0-9.]+s\] \([^)]*\)/${name##*.}/p" "$file"
    done
}

# Runs those of the selected tests that have not passed in the folder $record.
remaining_tests() {
    local all binary name filters=()
    : >"${log:?}"
    all=$(list_tests "$@") && [ -n "$all" ] || die "the part has no tests"
    while read -r binary name; do
        filters+=(-E "binary_id(=$binary) & test(=$name)")
    done < <(grep -vxFf <(passed_tests | cut -d' ' -f2-) <<<"$all")
    passed=$((passed + $(wc -l <<<"$all") - ${#filters[@]} / 2))
    [ ${#filters[@]} -eq 0 ] || run_tests --ignore-default-filter --status-level pass "${filters[@]}"
    # Callers compare their lists of tests with this log, which must have the earlier attempts too.
    passed_tests >>"$log"
}

# For a subshell. A part that has checked nothing has not passed.
attempt() {
    passed=0 failed=0
    # The checkout may have changed since the last part.
    (build --quiet) && eval "${long_commands[$1]}" && [ "$failed" -eq 0 ] && [ "$passed" -gt 0 ]
}

write_result() { printf '%-10s  %s  %s\n' "$1" "$(date -u '+%F %R')" "$2" >"$record/result"; }

# Each part has its own $log, from which its tests are counted, so that parts can run side by side.
run_part() {
    local record=$records/$1 log=target/deploy/test-$1.log commit
    commit=$(present_commit)
    mkdir -p "$record" && write_result unfinished "$commit" || return
    local output; output=$record/$(date -u +%FT%H%M%S.%N).$commit.log
    if attempt "$1" 2>&1 | tee -i "$output"; then
        write_result passed "$({ passed_tests | cut -d' ' -f1; echo "$commit"; } | uniq | xargs)"
    else
        write_result failed "$commit"
        return 1
    fi
}

# A variable that shortens a test, or gives it other programs, would falsify the record.
unset_test_variables() {
    local name
    for name in "${!QUORUMSQL_@}" "${!BOLERO_@}"; do
        [[ $name =~ ^QUORUMSQL_(LONG|OLD_BIN|TOOLCHAIN|DENY_WARNINGS)$ ]] || unset "$name"
    done
    locate_programs
}

# Whether one of the named parts may use the programs that only long runs install.
needs_long_programs() {
    local name
    for name in "$@"; do
        [[ $name =~ ^(lints|docs|demo|container|kubernetes|install|release-.*)$ ]] || return 0
    done
    return 1
}

run_parts() {
    local name open=()
    for name in "${chosen_parts[@]}"; do has_passed "$name" || open+=("$name"); done
    [ ${#open[@]} -gt 0 ] || return
    # nextest handles Ctrl-C, so the shell would go on with the next part.
    trap 'exit 130' INT
    unset_test_variables
    QUORUMSQL_LONG='' build_and_install || return
    if needs_long_programs "${open[@]}"; then
        install_all_tiers || echo "warning: the tests that need these programs will fail"
    fi
    for name in "${open[@]}"; do check "$name" run_part "$name"; done
}

# Whether every test of the part has passed at the present commit.
is_current() {
    local commits
    read -r _ _ _ commits <"$records/$1/result"
    [ "$commits" = "$2" ]
}

list_parts() {
    local name result commit good=0 outdated=0
    commit=$(present_commit)
    printf '%-26s%-12s%-18s%s\n' part result UTC commits
    for name in "${long_parts[@]}"; do
        result=$(cat "$records/$name/result" 2>/dev/null || echo 'not run')
        if has_passed "$name" && is_current "$name" "$commit"; then
            good=$((good + 1))
        elif has_passed "$name"; then
            result=${result/#passed  /outdated} outdated=$((outdated + 1))
        fi
        printf '%-26s%s\n' "$name" "$result"
    done
    echo "$good of ${#long_parts[@]} parts have passed at $commit, which is checked out, and $outdated at other commits."
    echo "The logs are in $records. To start afresh: ./deploy/test --long forget [PART …]"
}

# .github/workflows/test.yml makes a job of each line.
print_part_names() { printf '%s\n' "${chosen_parts[@]}"; }

forget_parts() { rm -rf "${chosen_parts[@]/#/$records/}"; }
