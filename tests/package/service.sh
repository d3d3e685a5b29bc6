#!/usr/bin/env bash
# The life of the package in DIRECTORY, under systemd. scripts/package_test.sh runs this inside a container.
set -Eeuo pipefail
if [ "${container:-}" != docker ] || [ -e /var/lib/quorate ]; then
  echo "this installs and purges quorate, so it runs only in a fresh container: use scripts/package_test.sh" >&2
  exit 2
fi
package=$(echo "$1"/*.deb)
settings=/etc/quorate/quorate.env
export DEBIAN_FRONTEND=noninteractive

failed() {
  echo "FAILED in line $1: $2" >&2
  journalctl --no-pager --lines 40 --unit quorate >&2
  exit 1
}
trap 'failed "$LINENO" "$BASH_COMMAND"' ERR

step() { echo "-- $*"; }
unit() { systemctl show --value --property "$1" quorate; }
apt_get() { apt-get --quiet=2 --option Dpkg::Use-Pty=0 --yes --no-install-recommends "$@"; }
same() { [ "$1" = "$2" ] || failed "${BASH_LINENO[0]}" "\"$1\" is not \"$2\""; }
fails() { if "$@"; then failed "${BASH_LINENO[0]}" "$* succeeded"; fi; }
status_begins() { [[ $(unit StatusText) == "$1"* ]]; }
process() { awk -v name="$2:" '$1 == name { print $2 }' "/proc/$1/status"; }

eventually() {
  local deadline=$((SECONDS + 120))
  until "$@" >/dev/null 2>&1; do
    [ "$SECONDS" -lt "$deadline" ] || failed "${BASH_LINENO[0]}" "waited in vain for: $*"
    sleep 0.2
  done
}

runs_anew() { [ "$(unit ActiveState)" = active ] && [ "$(unit InvocationID)" != "$1" ]; }

has_data() {
  eventually quorate health --ready
  same "$(quorate get kept --linearizable)" 1
}

eventually systemctl is-active multi-user.target

step "an upgrade from a release with a conffile asks nothing and keeps the settings"
for file in /mnt/settings/*.env; do
  rm -rf /tmp/released
  dpkg-deb --raw-extract "$package" /tmp/released
  rm -r /tmp/released/{usr/share/quorate,DEBIAN/preinst}
  install -D -m 600 "$file" /tmp/released$settings
  echo $settings >/tmp/released/DEBIAN/conffiles
  sed -i "s/^Version: .*/Version: $(basename "$file" .env)-1/" /tmp/released/DEBIAN/control
  dpkg-deb -Znone --build /tmp/released /tmp/released.deb >/dev/null
  for edit in "" CLUSTER_TOKEN=secret; do
    apt_get install /tmp/released.deb
    printf %s "$edit" >>$settings
    apt_get install "$package" </dev/null
    same "$(stat --format %a $settings) $(cat $settings)" "600 $(cat "$file" && echo "$edit")"
    apt_get purge quorate
    test ! -e /etc/quorate
  done
done

step "upgrades keep a link to the directory of the settings"
apt_get install /tmp/released.deb
mv /etc/quorate /srv/settings
ln -s ../srv/settings /etc/quorate
echo CLUSTER_TOKEN=secret >$settings
# First from a package that owns the directory, then from one that does not.
for _ in 1 2; do
  apt_get install --reinstall "$package" </dev/null
  same "$(readlink /etc/quorate*) $(cat $settings)" "../srv/settings CLUSTER_TOKEN=secret"
done

# As if it were not mounted.
rm -r /srv/settings
apt_get install --reinstall "$package"
same "$(readlink /etc/quorate*)" ../srv/settings
apt_get purge quorate
rm -f /etc/quorate

step "installation starts nothing"
# The same files under a lower version, to upgrade from.
dpkg-deb --raw-extract "$package" /tmp/old
sed -i 's/^Version: .*/&~old/' /tmp/old/DEBIAN/control
dpkg-deb -Znone --build /tmp/old /tmp/old.deb >/dev/null
apt_get install /tmp/old.deb
same "$(unit ActiveState) $(unit UnitFileState)" "inactive disabled"
same "$(stat --format '%U %a' $settings)" "root 600"
for file in man/man1/quorate{,-serve}.1.gz bash-completion/completions/quorate zsh/vendor-completions/_quorate \
  fish/vendor_completions.d/quorate.fish doc/quorate/docs/packages.md; do
  test -s "/usr/share/$file"
done
same "$(systemd-analyze verify --man=no quorate.service 2>&1)" ""
# The threshold is in tenths of the exposure, which is 0 to 10.
systemd-analyze security --threshold=20 quorate.service | tail -1

step "the default settings work, on loopback only"
systemctl enable --now quorate
# No waiting: systemctl has returned, so the node listens.
same "$(curl --silent --fail 127.0.0.1:8000/health | jq --raw-output .node_id)" "$(uname -n)"
eventually status_begins "ready, listening on http://127.0.0.1:8000"
same "$(awk '$4 == "0A" { print $2 }' /proc/net/tcp*)" 0100007F:1F40
quorate put kept 1
same "$(stat --format '%U %a' /var/lib/quorate)" "quorate 700"
test -s /var/lib/quorate/data/raft.sqlite

step "the hardening is in force"
# In a container, systemd silently skips what it cannot set up.
pid=$(unit MainPID)
same "$(process "$pid" Uid)" "$(id --user quorate)"
same "$(process "$pid" CapBnd) $(process "$pid" NoNewPrivs)" "0000000000000000 1"
test "$(process "$pid" Seccomp_filters)" -gt "$(process 1 Seccomp_filters)"
same "$(findmnt --task "$pid" --noheadings --output VFS-OPTIONS --mountpoint / | cut -d , -f 1)" ro
# It hides nothing that the node needs to size its store.
memory=$(awk '$1 == "MemTotal:" { print $2 }' /proc/meminfo)
test "$(curl --silent --fail 127.0.0.1:8000/health | jq .store.max_bytes)" -lt $((memory * 1024))

step "a killed node is restarted"
before=$(unit InvocationID)
kill -KILL "$pid"
eventually runs_anew "$before"
has_data

step "an upgrade restarts the node, and keeps its data and settings"
echo BACKUP_DIR=/var/lib/quorate/backups >>$settings
before=$(unit InvocationID)
apt_get install "$package"
same "$(dpkg-query --show --showformat '${Version}' quorate)" "$(dpkg-deb --field "$package" Version)"
runs_anew "$before"
same "$(unit UnitFileState)" enabled
has_data
eventually compgen -G '/var/lib/quorate/backups/*.backup'

step "it leaves a stopped node stopped"
systemctl stop quorate
same "$(unit Result) $(unit ExecMainStatus)" "success 0"
apt_get install --reinstall "$package"
same "$(unit ActiveState)" inactive
systemctl start quorate

step "removal stops the node, and keeps its data and settings"
pid=$(unit MainPID)
apt_get remove quorate
test ! -e "/proc/$pid"
test ! -e /usr/bin/quorate
grep --quiet ^BACKUP_DIR= $settings
apt_get install "$package"
systemctl start quorate
has_data

step "a purge keeps the data"
apt_get purge quorate
test ! -e /etc/quorate
same "$(find /etc/systemd -name 'quorate*')" ""
apt_get install "$package"
systemctl start quorate
has_data

step "a wrong setting fails the start"
cp $settings /tmp/default.env
echo HOST=0.0.0.0 >>$settings
fails systemctl restart quorate
eventually sh -c 'journalctl --unit quorate | grep "CLUSTER_TOKEN: it is not set"'
systemctl stop quorate

step "the first member of a cluster with TLS and tokens starts alone"
rm -r /var/lib/quorate/data
cd /etc/quorate
quorate certs node >/dev/null
mv certs/{ca.pem,node.pem,node.key} .
QUORATE_TOKEN=$(quorate token new --file tokens --name ops --role admin)
export QUORATE_TOKEN QUORATE_URL=https://localhost:8000 QUORATE_CA=/etc/quorate/ca.pem
chgrp quorate node.key tokens
chmod 640 node.key tokens
# All of the file's examples, with addresses of this machine. Names show that the resolver works in the sandbox.
sed -E 's/^#([A-Z_]+=)/\1/; s/10\.0\.0\.1:/localhost:/g; s/10\.0\.0\.([23]):8000/localhost:800\1/g; s/^CLUSTER_TOKEN=/&secret/' \
  /tmp/default.env >$settings
timeout 120 systemctl start quorate
status_begins "not ready"
for n in 2 3; do
  systemd-run --quiet --unit "member$n" --service-type notify --property EnvironmentFile=$settings \
    env "NODE_ID=member$n" "PORT=800$n" "ADVERTISE=localhost:800$n" "DATA_DIR=/var/tmp/member$n" BACKUP_DIR= quorate serve
done
eventually status_begins "ready, listening on https://"
eventually quorate put kept 1
has_data
systemctl stop quorate member2 member3
unset QUORATE_TOKEN QUORATE_URL QUORATE_CA

step "the unit runs both roles of quorum mode"
rm -r /var/lib/quorate/data
echo ROLE=follower >$settings
systemctl start quorate
test -s /var/lib/quorate/data/quorum.sqlite
printf '%s\n' ROLE=leader PORT=8000 DATA_DIR= FOLLOWERS=localhost:8002 WRITE_QUORUM=1 >$settings
timeout 120 systemctl restart quorate
systemd-run --quiet --unit follower --service-type notify env ROLE=follower PORT=8002 DATA_DIR=/var/tmp/follower quorate serve
eventually status_begins "ready"
eventually quorate put kept 1
# An empty DATA_DIR means ./data/NODE_ID, which must be where the sandbox lets the node write.
test -s "/var/lib/quorate/data/$HOSTNAME/leader.json"
