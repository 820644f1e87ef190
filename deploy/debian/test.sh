#!/usr/bin/env bash
# Installs, starts, reinstalls and removes a package in a container: deploy/debian/test.sh FILE.deb
#
# The image consists of this machine's essential Debian packages, so nothing is downloaded. systemd
# would need a privileged container, so the test runs the unit's command as the unit's user itself.
set -euo pipefail

# Fills a directory with the essential packages and with what ours depends on.
copy_base_system() {
    local tree=$1 wanted packages dir
    wanted=$(dpkg-query -Wf '${Essential} ${Package}\n' | sed -n 's/^yes //p')
    # shellcheck disable=SC2086 # lists of names
    packages=$(apt-cache depends --recurse --important --installed $wanted passwd libgcc-s1 |
        grep -xFf <(dpkg-query -Wf '${db:Status-Status} ${Package}\n' | sed -n 's/^installed //p') |
        sort -u)
    mkdir -p "$tree"/var/lib/dpkg/{info,updates} "$tree"/{etc/pam.d,tmp,run,var/log}
    for dir in bin sbin lib lib64; do
        [[ ! -L /$dir ]] || { mkdir -p "$tree/usr/$dir" && ln -s "usr/$dir" "$tree/$dir"; }
    done
    # shellcheck disable=SC2086
    dpkg-query -L $packages | grep -E '^/(usr/)?(s?bin|lib)|^/usr/share/dpkg/' | sort -u |
        while read -r file; do [[ ! -f $file ]] || echo "${file#/}"; done |
        tar -C / -c -T - | tar -C "$tree" -x
    # shellcheck disable=SC2086
    dpkg-query -s $packages >"$tree/var/lib/dpkg/status"
    for dir in $packages; do touch "$tree/var/lib/dpkg/info/$dir.list"; done
    cp /usr/share/base-passwd/passwd.master "$tree/etc/passwd"
    cp /usr/share/base-passwd/group.master "$tree/etc/group"
    printf '%s sufficient pam_permit.so\n' auth account session >"$tree/etc/pam.d/runuser"
}

start_node() {
    local unit=/lib/systemd/system/meridian@.service user command
    user=$(sed -n 's/^User=//p' $unit)
    read -ra command < <(sed -n 's/%i/main/; s/^ExecStart=//p' $unit)
    setpriv --reuid "$user" --regid "$user" --clear-groups "${command[@]}" 2>>/tmp/log &
    node=$!
    until meridian health --config /etc/meridian/cluster.toml --node main 2>/tmp/health; do
        kill -0 $node
        ((SECONDS < 300))
        sleep 0.2
    done
}

stop_node() {
    kill $node
    wait $node
}

in_container() {
    set -E
    trap 'echo "FAILED: $BASH_COMMAND" >&2; cat /tmp/log /tmp/health >&2' ERR
    export MERIDIAN_TIMEOUT=60
    dpkg --install /meridian.deb | tee /tmp/installed
    test -s /usr/share/man/man1/meridian-serve.1.gz
    bash -ec 'for name in meridian kv-cli; do
        . /usr/share/bash-completion/completions/$name; complete -p $name; done'
    # The command that the installation has suggested.
    grep runuser /tmp/installed | sh -e
    start_node
    kv-cli --endpoint localhost put greeting hello
    dpkg --install /meridian.deb
    stop_node
    start_node
    test "$(kv-cli get greeting --format raw)" = hello
    stop_node
    test "$(grep -c $'\e' /tmp/log || true)" = 0
    dpkg --purge meridian
    test -z "$(find /usr /lib/ -name '*meridian*' -o -name '*kv-cli*')"
    test -d /var/lib/meridian/main -a -s /etc/meridian/cluster.toml
    echo "the package was installed, started and removed"
}

if [[ ${1:?name the package that build.sh has built} == --in-container ]]; then
    in_container
    exit
fi
tree=$(mktemp -d)
image=
trap 'rm -rf "$tree"; [[ -z $image ]] || docker rmi "$image" >/dev/null' EXIT
chmod 755 "$tree"
umask 022
copy_base_system "$tree"
cp "$1" "$tree/meridian.deb"
cp "${BASH_SOURCE[0]}" "$tree/test.sh"
image=$(tar -C "$tree" --owner 0 --group 0 -c . | docker import -)
docker run --rm --network none "$image" /bin/bash /test.sh --in-container
