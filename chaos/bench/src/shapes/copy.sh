# shellcheck shell=bash
# Usage: bash copy.sh CLIENTS REQUESTS COMMAND PSQL [ARGUMENT...]
# pgbench cannot COPY. So each client repeats COMMAND in a session of psql, until the file `stop`
# exists, and logs in the format of `pgbench --log`.
set -eu
clients=$1 requests=$2 command=$3
shift 3

run_client() {
    coproc "$@"
    for ((request = 0; request < requests; request++)); do
        [ ! -e stop ] || break
        sent=${EPOCHREALTIME/[.,]/}
        printf '%s\n\\echo\n' "$command" >&"${COPROC[1]}"
        read -r -u "${COPROC[0]}"
        ended=${EPOCHREALTIME/[.,]/}
        echo "0 0 $((ended - sent)) 0 ${ended::-6} ${ended: -6}" >>"log.$BASHPID"
    done
}

pids=()
for ((client = 0; client < clients; client++)); do
    run_client "$@" &
    pids+=($!)
done
for pid in "${pids[@]}"; do wait "$pid"; done
