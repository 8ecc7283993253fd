#!/usr/bin/env bash
# Stands in for systemctl. It runs a server or an agent with the user, the files and the command line of the packaged unit.
# Unlike systemd, it does not restart a process that fails.
set -euo pipefail

unit=${*: -1}
role=${unit#carrack-}
pid_file=/run/$unit.pid

is_running() {
    [ -e "$pid_file" ] && kill -0 "$(cat "$pid_file")" 2>/dev/null
}

start() {
    if is_running; then return; fi

    local environment=()
    [ ! -e "/etc/carrack/$role.env" ] || mapfile -t environment <"/etc/carrack/$role.env"

    # With the default timing, a busy machine causes elections, and the runbooks' commands are not retried.
    [ "$role" != server ] || environment+=(CARRACK_RAFT_{HEARTBEAT_INTERVAL=500ms,ELECTION_TIMEOUT_MIN=3s,ELECTION_TIMEOUT_MAX=6s})

    install -d -o carrack -g carrack -m 700 "/var/lib/${unit%-server}"
    umask 077
    setpriv --reuid carrack --regid carrack --clear-groups env --ignore-environment "${environment[@]}" \
        /usr/local/bin/carrack "$role" --config "/etc/carrack/$role.toml" </dev/null >>/var/log/carrack.log 2>&1 &
    echo $! >"$pid_file"

    until curl --fail --silent --output /dev/null "$CARRACK_HTTP_ADDR/livez"; do
        is_running || { echo "$unit has exited" >&2; exit 1; }
        sleep 0.2
    done
}

stop() {
    if is_running; then kill -s "$1" "$(cat "$pid_file")"; fi
    while is_running; do sleep 0.1; done
    rm -f "$pid_file"
}

case "${*:1:$#-1}" in
    start | "enable --now") start ;;
    stop | "disable --now") stop TERM ;;
    restart) stop TERM; start ;;
    "kill --signal KILL") stop KILL ;;
    *) echo "unsupported command: systemctl $*" >&2; exit 2 ;;
esac
