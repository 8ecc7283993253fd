#!/usr/bin/env bash
# A machine made of namespaces. ROOT is a directory with the machine's files, and its name is the host name.
# Usage: machine.sh create ROOT BINARY | create-blank ROOT BINARY | connect ROOT ADDRESS | run ROOT COMMANDS | delete ROOT
# `create` installs carrack's package. `create-blank` leaves that to the operator, and adds stand-ins for apt, ssh and scp.
# The caller must have its own mount and network namespaces, with the bridge `lan`.
set -euo pipefail

here=$(dirname "$(realpath "$0")")
packaging=$here/../../../packaging
root=$2
name=$(basename "$root")

create_base_system() {
    umask 022
    mkdir -p "$root"/{etc/pam.d,run/secrets/carrack,usr/local/bin,var/lib,var/log,var/operator}
    echo 'root:x:0:0::/:/bin/sh' >"$root/etc/passwd"
    echo 'root:x:0:' >"$root/etc/group"
    printf '%s\n' 'auth sufficient pam_rootok.so' 'session required pam_permit.so' >"$root/etc/pam.d/runuser"
    install "$here/systemctl.sh" "$root/usr/local/bin/systemctl"
}

case $1 in
    create)
        create_base_system
        systemd-sysusers --root "$root" - <"$packaging/systemd/sysusers.conf"
        systemd-tmpfiles --root "$root" --create - <"$packaging/systemd/tmpfiles.conf"

        touch "$root/usr/local/bin/carrack"
        mount --bind "$3" "$root/usr/local/bin/carrack"
        ;;
    create-blank)
        create_base_system
        for program in apt machine scp ssh; do install "$here/$program.sh" "$root/usr/local/bin/$program"; done
        ln -s "$(dirname "$root")" "$root/run/machines"
        cp -a /etc/alternatives "$root/etc"

        # apt.sh installs these files.
        cache=$root/usr/local/packages
        install -D -t "$cache" "$packaging"/{debian/postinst,examples/agent.toml,systemd/carrack-reload}
        cp -a /etc/nginx "$cache"
        touch "$cache/carrack"
        mount --bind "$3" "$cache/carrack"
        ;;
    connect)
        echo "$3" >"$root/address"
        touch "$root/network"
        unshare --net="$root/network" sh -ec "
            ip link add name eth0 type veth peer name $name netns $$
            ip address add $3/16 dev eth0
            ip link set dev eth0 up
            ip link set dev lo up"
        ip link set dev "$name" master lan up
        ;;
    run)
        # A machine that was not connected shares the caller's network.
        network=$root/network
        [ -e "$network" ] || network=/proc/self/ns/net

        # shellcheck disable=SC2016 # The inner shell expands its arguments.
        exec nsenter --net="$network" unshare --mount --uts sh -ec '
            hostname "$1"
            for directory in etc run usr/local var; do mount --rbind "$0/$directory" "/$directory"; done
            cd /var/operator
            exec bash -e -o pipefail -c "$2"' "$root" "$name" "$3"
        ;;
    delete)
        umount "$root/network" "$root/usr/local/bin/carrack"
        rm -r "$root"
        ;;
esac
