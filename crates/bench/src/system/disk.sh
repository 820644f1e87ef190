#!/bin/sh
# Mounts a new file system at $1, whose image lies in a second one. A line of input freezes the
# second one. The end of the input thaws and removes both, so that happens even if kv-bench is killed.
set -eu
PATH=$PATH:/usr/sbin:/sbin
inner=$1
outer=$1.disk

remove() {
    set +e
    trap '' HUP INT PIPE TERM
    if mountpoint -q "$outer"; then
        # This fails if it is not frozen.
        fsfreeze --unfreeze "$outer" 2>/dev/null
        umount --lazy "$inner" "$outer"
    fi
    rm -f "$outer.img"
}

mount_new() {
    truncate --size "$3" "$1"
    mkfs.ext4 -q -E lazy_journal_init=1 "$1"
    mkdir "$2"
    mount -o loop,noinit_itable "$1" "$2"
    rmdir "$2/lost+found"
}

trap remove EXIT
trap exit HUP INT PIPE TERM
mount_new "$outer.img" "$outer" 20G
mount_new "$outer/img" "$inner" 16G
echo mounted
read -r _
# On a plain directory, fsfreeze would freeze the machine's own file system.
mountpoint -q "$outer"
fsfreeze --freeze "$outer"
echo frozen
read -r _
