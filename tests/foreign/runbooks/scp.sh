#!/usr/bin/env bash
# Stands in for `scp FILE HOST:[DIRECTORY]` and `scp HOST:FILE DIRECTORY`.
set -euo pipefail

# shellcheck disable=SC2029 # The paths are expanded on this side on purpose.
if [[ $1 == *:* ]]; then
    file=${1#*:}
    ssh "${1%%:*}" tar -C "$(dirname "$file")" -c "$(basename "$file")" | tar -C "$2" -x
else
    directory=${2#*:}
    tar -C "$(dirname "$1")" -c "$(basename "$1")" | ssh "${2%%:*}" tar -C "${directory:-.}" -x
fi
