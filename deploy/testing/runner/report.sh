# shellcheck shell=bash
# Sourced by deploy/test: counts the results, and prints the summary.

passed=0 failed=0 skipped=() times=() durations=''

# timed NAME COMMAND...: notes how long the command takes, for the summary.
timed() {
    local name=$1 start=$SECONDS status; shift
    say "$name"
    "$@"
    status=$?
    times+=("$(printf '%3d:%02d  %s' $(((SECONDS - start) / 60)) $(((SECONDS - start) % 60)) "$name")")
    return "$status"
}

# A check that passes or fails as a whole.
check() {
    local name=$1
    if timed "$@"; then passed=$((passed + 1)); else failed=$((failed + 1)); echo "FAILED: $name"; fi
}

# count_results STATUS PASSED FAILED: adds up one run of tests.
count_results() {
    local bad=$3
    # A build that fails, or a filter that matches nothing, has no failed test to count.
    if [ "$1" -ne 0 ] && [ "$bad" -eq 0 ]; then bad=1; fi
    passed=$((passed + $2)) failed=$((failed + bad))
}

# skip REASON NAME...: tests or checks that this machine cannot run.
skip() {
    local name
    for name in "${@:2}"; do skipped+=("$1"$'\t'"$name"); done
}

skipped_tests() {
    local reason name last=''
    printf '%s\n' "${skipped[@]}" | sort | while IFS=$'\t' read -r reason name; do
        [ "$reason" = "$last" ] || printf '\nskipped, because %s:\n' "$reason"
        echo "    $name"
        last=$reason
    done
}

slowest_tests() {
    sort -rn <<<"$durations" | uniq | awk 'NF && NR <= 10 { if (NR == 1) print "\nseconds  slowest tests"; printf "%7.1f  %s %s\n", $1, $2, $3 }'
}

# Fails if anything has failed.
report() {
    local counts="$passed passed, $failed failed"
    [ -z "$durations" ] || slowest_tests
    [ ${#times[@]} -lt 2 ] || printf '%s\n' "" "min:s   part" "${times[@]}"
    if [ ${#skipped[@]} -gt 0 ]; then
        skipped_tests
        counts+=", ${#skipped[@]} skipped"
    fi
    echo "$counts"
    [ "$failed" -eq 0 ]
}
