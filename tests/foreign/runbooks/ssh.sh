#!/usr/bin/env bash
# Stands in for `ssh [root@]ADDRESS COMMAND...` between the test's machines. It opens no connection.
set -euo pipefail

address_file=$(grep -lxF -- "${1#root@}" /run/machines/*/address) || { echo "no machine has the address $1" >&2; exit 255; }
exec env --ignore-environment PATH="$PATH" machine run "$(realpath "$(dirname "$address_file")")" "${*:2}"
