#!/usr/bin/env bash
# Stands in for systemctl. It runs a server or an agent with the user, the files and the command line of the packaged unit.
# Unlike systemd, it does not restart a process that fails. It also reloads nginx, and imitates carrack-reload@.path.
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
    [ "$role" != agent ] || install -d -o carrack -g carrack /run/carrack /run/carrack-reload
    umask 077
    setpriv --reuid carrack --regid carrack --clear-groups env --ignore-environment PATH="$PATH" "${environment[@]}" \
        /usr/local/bin/carrack "$role" --config "/etc/carrack/$role.toml" </dev/null >>/var/log/carrack.log 2>&1 &
    echo $! >"$pid_file"

    until curl --fail --silent --output /dev/null "${CARRACK_HTTP_ADDR:-127.0.0.1:8500}/livez"; do
        is_running || { echo "$unit has exited" >&2; exit 1; }
        sleep 0.2
    done
}

stop() {
    if is_running; then kill -s "$1" "$(cat "$pid_file")"; fi
    while is_running; do sleep 0.1; done
    rm -f "$pid_file"
}

# Polls for the requests of carrack-reload, and confirms a reload as carrack-reload@.service does.
serve_reload_requests() {
    local request=/run/carrack-reload/$1
    while sleep 0.2; do
        if [ -e "$request" ] && systemctl reload "$1"; then rm "$request"; fi
    done
}

case "${*:1:$#-1}:$unit" in
    reload:nginx) nginx -s reload 2>>/var/log/nginx/error.log ;;
    "enable --now:carrack-reload@nginx.path") serve_reload_requests nginx </dev/null >>/var/log/carrack.log 2>&1 & ;;
    start:carrack-* | "enable --now":carrack-*) start ;;
    stop:carrack-* | "disable --now":carrack-*) stop TERM ;;
    restart:carrack-*) stop TERM; start ;;
    "kill --signal KILL":carrack-*) stop KILL ;;
    *) echo "unsupported command: systemctl $*" >&2; exit 2 ;;
esac
