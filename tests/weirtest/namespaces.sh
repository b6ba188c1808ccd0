#!/usr/bin/env bash
# Usage: namespaces.sh DIRECTORY SCRATCH CGROUP. Holds mount, network, process and cgroup namespaces until its standard input ends.
# It prints the id of a process in them. At the end it removes its cgroups and DIRECTORY, and the kernel kills all that ran inside.
# CGROUP is the parent of its cgroup under version 2, and empty under version 1.
set -euo pipefail
directory=$1 scratch=$2 delegated=$3

# Prints the mount point and the controllers of each cgroup hierarchy. crun refuses a mixture of both versions.
# Version 1's CPU controller is left out: in a cgroup of it, all containers together would get the share of one busy thread.
hierarchies() {
  if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    echo /sys/fs/cgroup
  else
    cut -d: -f2 /proc/self/cgroup | grep -vw cpu | sed -n 's|^\(name=\)\?\(..*\)|/sys/fs/cgroup/\2 &|p'
  fi
}

inside() {
  local pid point controllers list
  # Until /proc is mounted again, it shows the ids of the outer namespace.
  read -r pid _ </proc/self/stat
  list=$(hierarchies)
  # A copy of another test's mount would keep its disk busy.
  while read -r _ point _; do
    [[ $point != "${TMPDIR:-/tmp}"/weir-* || $point/ == "$scratch"/* ]] || umount --lazy "$point" || true
  done < <(tac /proc/self/mounts)
  mount -t proc proc /proc
  mount -t tmpfs -o mode=755 tmpfs /run
  mount -t tmpfs tmpfs /dev/shm
  mkdir -p /run/lock /var/lib/containers
  mount -t tmpfs tmpfs /var/lib/containers
  umount --lazy /sys/fs/cgroup
  mount -t sysfs sysfs /sys
  if [ "$list" = /sys/fs/cgroup ]; then
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    echo +memory +pids >/sys/fs/cgroup/cgroup.subtree_control
  else
    mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
    while read -r point controllers; do
      mkdir "$point"
      mount -t cgroup -o "${controllers/#name=/none,name=}" cgroup "$point"
    done <<<"$list"
  fi
  ip link set lo up
  echo "$pid"
  # The shell reaps the orphans while it waits.
  cat >/dev/null
}

remove_cgroup() {
  for _ in {1..100}; do
    find "$1" -depth -type d -delete 2>/dev/null && return
    [ -d "$1" ] || return 0
    sleep 0.1
  done
}

case ${4-} in
  in-cgroup)
    # Under version 2, containers get limits only if the root of the namespace has no processes.
    if [ -n "$delegated" ]; then
      mkdir "$5"/{holder,commands}
      echo 0 >"$5/holder/cgroup.procs"
    fi
    exec unshare --mount --net --pid --fork --kill-child bash "$0" "${@:1:3}" inside ;;
  inside)
    inside
    exit ;;
esac

cgroups=()
while read -r point controllers; do
  parent=${delegated:-$point$(sed -n "s|^[0-9]*:$controllers:||p" /proc/self/cgroup)}
  # These are left if this script itself was killed.
  for old in "$parent"/weir-podman-*; do
    [ ! -d "$old" ] || [ -d "/proc/${old##*-}" ] || remove_cgroup "$old"
  done
  cgroup=$parent/weir-podman-$$
  mkdir "$cgroup"
  cgroups+=("$cgroup")
  if [ "$controllers" = cpuset ]; then
    cat "$parent/cpuset.cpus" >"$cgroup/cpuset.cpus"
    cat "$parent/cpuset.mems" >"$cgroup/cpuset.mems"
  fi
done < <(hierarchies)

code=0
(
  for cgroup in "${cgroups[@]}"; do echo "$BASHPID" >"$cgroup/cgroup.procs"; done
  exec unshare --cgroup bash "$0" "$@" in-cgroup "${cgroups[0]}"
) || code=$?
for cgroup in "${cgroups[@]}"; do remove_cgroup "$cgroup"; done
rm -rf "$directory"
exit "$code"
