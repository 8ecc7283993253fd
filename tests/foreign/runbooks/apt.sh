#!/usr/bin/env bash
# Stands in for apt on a blank machine. nginx, curl and openssl are the host's programs.
# carrack's package file must exist, but is not read: the files and the postinst script come from the checkout.
set -euo pipefail

cache=/usr/local/packages

case $1 in
    update) exit ;;
    install) shift ;;
    *) echo "unsupported command: apt $*" >&2; exit 2 ;;
esac

for package in "$@"; do
    case $package in
        --yes | curl | openssl) ;;
        ./carrack_*.deb)
            [ -e "$package" ] || { echo "$package does not exist" >&2; exit 1; }
            ln -sf "$cache"/{carrack,carrack-reload} /usr/local/bin
            install -D -m 644 -t /etc/carrack "$cache/agent.toml"
            "$cache/postinst" configure
            ;;
        nginx)
            # Debian's package also starts nginx.
            useradd --system --user-group www-data
            cp -a "$cache/nginx" /etc
            mkdir -p /var/{lib,log}/nginx
            nginx
            ;;
        *) echo "unsupported package: $package" >&2; exit 2 ;;
    esac
done
