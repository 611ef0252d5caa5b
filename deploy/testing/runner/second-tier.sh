# shellcheck shell=bash
# Sourced by deploy/test: all that CI runs after the first tier.

second_tier() {
    local binary name need reason left_out
    build_and_install || return
    all_lints
    left_out=$(first_tier_filter)
    while read -r binary name need; do
        reason=$(lacks "$need") || continue
        skip "$reason" "$binary $name"
        left_out+=" | binary_id(=$binary) & test(=$name)"
    done < <(entries needs)
    log=target/deploy/test-rest.log timed "tests of the second tier" tests -E "not ($left_out)"
    drivers
}

# The tests of sockets once more, on the driver that a node does not take here by itself.
# shellcheck disable=SC2120 # deploy/test passes its arguments.
drivers() {
    local reason driver=io_uring
    if reason=$(lacks io_uring); then skip "$reason" "the tests of sockets on io_uring"; return; fi
    if has_kernel 6.15; then driver=epoll; fi
    log=target/deploy/test-$driver.log QUORUMSQL_NODE__IO=$driver \
        timed "tests of sockets on $driver" tests -E "$(listed second-driver)" "$@"
}
