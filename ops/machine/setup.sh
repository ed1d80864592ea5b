#!/bin/bash
# Sets up tocsin on one Debian machine: PostgreSQL, RabbitMQ, two nodes, two workers, the API behind nginx, and Prometheus.
#
#   setup.sh DOMAIN WHEEL        as root; DOMAIN is the name under which users reach the API
#
# Run it again to install another wheel, to apply new settings or to repair an installation. Passwords, certificates and
# settings are kept, and so is a Prometheus configuration that the script did not write.
set -Eeuo pipefail
trap 'echo "setup.sh: line $LINENO failed with exit code $?; correct the cause and run the script again" >&2' ERR

usage() {
  echo "usage: setup.sh DOMAIN WHEEL, such as: setup.sh tocsin.example.com tocsin-0.7.0-py3-none-any.whl" >&2
  exit 2
}
[ $# -eq 2 ] || usage
domain=$1
[[ $domain =~ ^[A-Za-z0-9]([A-Za-z0-9.-]*[A-Za-z0-9])?$ ]] || { echo "setup.sh: '$domain' is not a domain name" >&2; usage; }
[ -r "$2" ] || { echo "setup.sh: cannot read the wheel $2" >&2; usage; }
[ "$(id -u)" -eq 0 ] || { echo "setup.sh: run it as root" >&2; exit 1; }
python=python3.15
$python -c 'import ensurepip' || { echo "setup.sh: install $python with its module venv, for all users and on root's PATH" >&2; exit 1; }
wheel=$(realpath "$2")
settings=/etc/tocsin.env
tls=/etc/tocsin-tls
log=/var/log/tocsin-setup.log
marker="# Written by tocsin's setup.sh, which replaces this file."
packages="postgresql rabbitmq-server nginx-light prometheus openssl curl"
releases=/opt/tocsin-releases
units=/etc/systemd/system
# Each unit with the port of its /readyz, in the order of an upgrade.
processes=(tocsin-worker@9464:9464 tocsin-worker@9465:9465 tocsin-beat:9463 tocsin-beat@9462:9462 tocsin-api:7420)
ready_seconds=120
umask 022
cd /

step() { echo "== $*"; }
fail() { echo "setup.sh: $*" >&2; exit 1; }
# Run a command with its output in the log, and show the end of the log if it fails.
logged() { "$@" >>"$log" 2>&1 || { tail -n 30 "$log" >&2; fail "'$*' failed; the reason is above, and in $log"; }; }
has_systemd() { [ -d /run/systemd/system ]; }
as_postgres() { runuser -u postgres -- psql --quiet --no-psqlrc --set ON_ERROR_STOP=1; }
# Write stdin to a file, unless the file exists and was not written by this script.
write_own() {
  if [ -e "$1" ] && ! grep -qxF "$marker" "$1"; then
    cat >/dev/null
    echo "setup.sh: kept $1, which this script did not write" >&2
  else
    mkdir -p "$(dirname "$1")"
    { echo "$marker"; cat; } >"$1"
  fi
}

step packages
# The packages start their servers, so the addresses are set before the installation.
write_own /etc/rabbitmq/conf.d/90-tocsin.conf <<<'listeners.tcp.local = 127.0.0.1:5672'
if [ ! -e /var/lib/rabbitmq ]; then
  # Only for a new broker: its data is stored under the node's name, which must resolve to the address of Erlang's ports.
  write_own /etc/rabbitmq/rabbitmq-env.conf <<<$'NODENAME=rabbit@localhost\nexport ERL_EPMD_ADDRESS=127.0.0.1'
  write_own /etc/rabbitmq/conf.d/91-tocsin-erlang.conf <<<'distribution.listener.interface = 127.0.0.1'
  write_own $units/epmd.socket.d/tocsin.conf <<<$'[Socket]\nListenStream=\nListenStream=127.0.0.1:4369'
elif [ ! -e /etc/rabbitmq/conf.d/91-tocsin-erlang.conf ]; then
  echo "setup.sh: kept the addresses of the existing broker; block its ports 4369 and 25672 in the firewall" >&2
fi
if [ ! -e /etc/nginx ]; then
  write_own /etc/nginx/sites-enabled/default <<<"# Replaces Debian's welcome page, with which nginx does not start without IPv6."
fi
export DEBIAN_FRONTEND=noninteractive
apt() { logged apt-get --quiet --yes --option DPkg::Lock::Timeout=300 "$@"; }
apt update
# shellcheck disable=SC2086  # a list
apt install --no-install-recommends $packages
service postgresql start >/dev/null
service rabbitmq-server start >/dev/null
rabbitmqctl --quiet await_startup --timeout 120

step program
# Each wheel gets its own virtual environment, and /opt/tocsin links to one of them: running processes import modules
# late, so their files must not change.
release=$releases/$(basename "$wheel" | cut -d- -f2)-$(sha256sum <"$wheel" | cut -c1-12)-$python
previous=$(realpath --quiet --canonicalize-existing /opt/tocsin || echo $releases/none)
if [ ! -e "$release/complete" ] || ! "$release/bin/tocsin" --version >/dev/null; then
  mkdir -p $releases
  if [ "$release" != "$previous" ]; then
    rm -rf "$release"
    if [ -d "$previous/lib/$python" ]; then
      # The copy keeps packages that the operator has added, such as workflow code.
      cp -a "$previous" "$release"
      rm -f "$release/complete"
      find "$release/bin" -type f -exec sed -i "1s|^#!/opt/tocsin.*/bin/python|#!$release/bin/python|" {} +
    fi
  fi
  $python -m venv "$release"
  pip_install() { logged "$release/bin/python" -m pip install --disable-pip-version-check --root-user-action=ignore "$@"; }
  pip_install --force-reinstall --no-deps "$wheel" # pip skips a new wheel with the same version
  constraints=$release/lib/$python/site-packages/tocsin_cli/constraints.txt
  [ -e "$constraints" ] || constraints=/dev/null # wheels before 0.2.0
  pip_install --constraint "$constraints" "$wheel"
fi
"$release/bin/tocsin" ops export --force "$release/ops"
touch "$release/complete"
id tocsin >/dev/null 2>&1 || useradd --system --home-dir /nonexistent --shell /usr/sbin/nologin tocsin

step settings
if [ ! -e "$settings" ]; then
  # Only for a new installation: a Prometheus on another machine may scrape an existing one.
  write_own $units/tocsin-beat.service.d/setup.conf <<<$'[Service]\nEnvironment=TOCSIN_METRICS=127.0.0.1:9463'
  for template in tocsin-beat@ tocsin-worker@; do
    write_own $units/$template.service.d/setup.conf <<<$'[Service]\nEnvironment=TOCSIN_METRICS=127.0.0.1:%i'
  done
  (
    umask 077
    cat >"$settings.new" <<END
TOCSIN_DATABASE_URL=postgresql://tocsin:$(openssl rand -hex 24)@127.0.0.1/tocsin
TOCSIN_BROKER_URL=amqp://tocsin:$(openssl rand -hex 24)@127.0.0.1/tocsin
TOCSIN_SECRET_KEY=$(openssl rand -hex 32)
TOCSIN_AUTH=token
TOCSIN_API_URL=https://$domain
TOCSIN_LOG=json
END
  )
  mv "$settings.new" "$settings"
fi
password() { sed -nE "s|^$1=\"?[a-z]+://tocsin:([^@]+)@127\.0\.0\.1[:/].*|\1|p" "$settings"; }

step database
database_password=$(password TOCSIN_DATABASE_URL)
if [ -n "$database_password" ]; then
  # The password is passed on stdin, because every user can see arguments.
  as_postgres <<END
SELECT 'CREATE ROLE tocsin LOGIN' WHERE NOT EXISTS (SELECT FROM pg_roles WHERE rolname = 'tocsin') \gexec
SELECT 'CREATE DATABASE tocsin OWNER tocsin' WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = 'tocsin') \gexec
ALTER ROLE tocsin PASSWORD '$database_password';
GRANT pg_read_all_stats TO tocsin;
END
fi

step broker
broker_password=$(password TOCSIN_BROKER_URL)
if [ -n "$broker_password" ]; then
  rabbitmqctl --quiet list_vhosts | grep -x tocsin >/dev/null || rabbitmqctl --quiet add_vhost tocsin
  action=add_user
  rabbitmqctl --quiet list_users | cut -f1 | grep -x tocsin >/dev/null && action=change_password
  rabbitmqctl --quiet "$action" tocsin <<<"$broker_password" >/dev/null
  rabbitmqctl --quiet set_permissions -p tocsin tocsin '^(tocsin[.@]|celery).*' '.*' '^(tocsin[.@]|celery).*'
fi

step units
write_own $units/tocsin-api.service.d/setup.conf <<'END'
# Only nginx on this machine connects to the API.
[Service]
ExecStart=
ExecStart=/opt/tocsin/bin/tocsin api
END

step TLS
if [ ! -e "$tls/certificate.pem" ]; then
  mkdir -p "$tls"
  (umask 077 && openssl req -x509 -newkey rsa:2048 -nodes -days 365 -subj "/CN=$domain" -addext "subjectAltName=DNS:$domain" \
    -keyout "$tls/key.pem" -out "$tls/certificate.pem" 2>/dev/null)
  chmod 644 "$tls/certificate.pem"
  echo "setup.sh: made a self-signed certificate; replace $tls/certificate.pem and key.pem, then: service nginx reload" >&2
fi
listen_ipv6="listen [::]:443 ssl;"
grep -qs . /proc/net/if_inet6 || listen_ipv6="# This machine has no IPv6."
write_own /etc/nginx/conf.d/tocsin.conf <<END
server {
    listen 443 ssl;
    $listen_ipv6
    server_name $domain;
    ssl_certificate $tls/certificate.pem;
    ssl_certificate_key $tls/key.pem;
    client_max_body_size 0;  # the API has its own limits

    location / {
        proxy_pass http://127.0.0.1:7420;
        proxy_http_version 1.1;
        proxy_set_header Connection "";
        proxy_set_header Host \$host;
        proxy_set_header X-Forwarded-Host \$host;
        proxy_set_header X-Forwarded-Proto https;
        proxy_buffering off;      # event streams
        proxy_read_timeout 75s;   # requests with waitSec, and the empty lines of idle streams
    }
    location = /metrics { return 404; }
}
END
nginx -t -q
service nginx start >/dev/null
service nginx reload >/dev/null

step start
activate() {
  ln -sfn "$1" /opt/tocsin.new
  mv -T /opt/tocsin.new /opt/tocsin
  cp -r /opt/tocsin/ops/systemd/tocsin* $units/
  ! has_systemd || systemctl daemon-reload
}
# Run `systemctl ACTION` for UNIT:PORT, and wait until the process is ready. Fail as soon as it has ended.
launch() {
  local unit=${2%:*} url=http://127.0.0.1:${2#*:}/readyz deadline=$((SECONDS + ready_seconds))
  systemctl "$1" "$unit" || return
  until curl --silent --fail --noproxy '*' --max-time 10 --output /dev/null "$url"; do
    if [ "$(systemctl show --value --property SubState "$unit")" != running ] || [ $SECONDS -ge $deadline ]; then
      curl --silent --noproxy '*' --max-time 10 "$url" >&2
      return 1
    fi
    sleep 0.5
  done
  echo "$unit is ready"
}
# Show why a unit failed, return to the previous release if there is one, and end the script.
abort() {
  journalctl --unit "$1" --lines 20 --output cat --no-pager >&2 || true
  if [ "$previous" = "$release" ] || [ ! -e "$previous/complete" ]; then
    fail "$1 did not start; correct the cause, which is shown above, and run the script again"
  fi
  activate "$previous"
  for process in "${restarted[@]}"; do
    launch restart "$process" || fail "$1 did not start with the new wheel, nor ${process%:*} with the previous one; see its journal"
  done
  fail "$1 did not start with the new wheel, so the previous one runs again; the cause is shown above"
}

version() { basename "$1" | cut -d- -f1; }
if [[ $(version "$previous") == [0-9]* ]] && dpkg --compare-versions "$(version "$release")" lt "$(version "$previous")"; then
  # Nodes before workers: older workers do not read the queues that only newer nodes use.
  mapfile -t processes < <(printf '%s\n' "${processes[@]}" | tac)
fi
restarted=() # latest first, so that `abort` reverses the order
if [ -d /opt/tocsin ] && [ ! -L /opt/tocsin ]; then
  # Release 0.1.0 was installed into this directory. Its processes stop, because their files move.
  if has_systemd && [ -e $units/tocsin-api.service ]; then
    systemctl daemon-reload
    systemctl stop "${processes[@]%:*}"
    restarted=("${processes[@]}")
  fi
  previous=$releases/0.1.0
  rm -rf "$previous" /opt/tocsin/state
  mv /opt/tocsin "$previous"
  [ ! -d "$previous/ops/systemd" ] || touch "$previous/complete"
fi
activate "$release"
if has_systemd; then
  systemctl start tocsin-migrate || abort tocsin-migrate
  systemctl --quiet enable "${processes[@]%:*}"
  # A restart moves active runs to the other worker, so it is only done for a new program, unit or setting.
  state=$({ echo "$release"; cat /etc/tocsin*.env; systemctl cat "${processes[@]%:*}" | sort; } | sha256sum)
  action=restart
  [ "$state" != "$(cat $releases/state 2>/dev/null || true)" ] || action=start
  rm -f $releases/state # an interrupted run leaves processes in both states
  for process in "${processes[@]}"; do
    [[ " ${restarted[*]} " == *" $process "* ]] || restarted=("$process" "${restarted[@]}")
    launch $action "$process" || abort "${process%:*}"
  done
  echo "$state" >$releases/state
fi

step alerts
if grep -qxF "$marker" /etc/prometheus/prometheus.yml || [[ $(dpkg --verify prometheus || true) != */etc/prometheus/prometheus.yml* ]]; then
  cat >/etc/prometheus/prometheus.yml <<END
$marker
global: {scrape_interval: 15s, evaluation_interval: 15s}
rule_files: [/opt/tocsin/ops/prometheus/alerts.yml]
scrape_configs:
  - job_name: tocsin
    static_configs:
      - targets: ["127.0.0.1:7420", "127.0.0.1:9462", "127.0.0.1:9463", "127.0.0.1:9464", "127.0.0.1:9465"]
END
  echo 'ARGS="--web.listen-address=127.0.0.1:9090"' >/etc/default/prometheus
  promtool check config /etc/prometheus/prometheus.yml >/dev/null
  has_systemd || mkdir -p /run/prometheus # Debian's init script only creates it for `start`
  service prometheus restart >/dev/null
else
  echo "setup.sh: kept the configuration of Prometheus; \`tocsin help monitoring\` shows what to add" >&2
fi

if ! has_systemd; then
  echo "systemd does not run here: start the commands of the units yourself, tocsin-migrate first"
  exit 0
fi
if [ "$previous" != "$release" ]; then
  # The previous release stays for a rollback, and so does any that a further process still uses.
  for directory in "$releases"/*/; do
    directory=${directory%/}
    [ "$directory" = "$release" ] || [ "$directory" = "$previous" ] || grep -qsF "$directory/" /proc/[0-9]*/maps || rm -rf "$directory"
  done
fi
echo "tocsin runs at https://$domain. Create a first token:"
echo "  (set -a; . $settings; /opt/tocsin/bin/tocsin token create NAME --role admin --here)"
