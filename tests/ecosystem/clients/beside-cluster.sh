#!/usr/bin/env bash
# beside-cluster.sh SERVER COMMAND...: starts three members of SERVER in a network of their own, and runs the command there. Member m1
# leads. Its client URL is http://127.0.0.1:2379. Needs root, and etcdctl in PATH.
set -euo pipefail
if [ -z "${BESIDE_CLUSTER:-}" ]; then
  BESIDE_CLUSTER=1 exec unshare --net -- "$0" "$@"
fi
server=$1
shift
ip link set lo up
dir=$(mktemp -d)
members=()
finish() {
  kill -KILL "${members[@]}" 2>/dev/null || true
  wait "${members[@]}" 2>/dev/null || true
  rm -rf "$dir"
}
trap finish EXIT

initial=m1=http://127.0.0.1:2380,m2=http://127.0.0.1:22380,m3=http://127.0.0.1:32380
# The client ports are 2379, 22379 and 32379.
for number in 1 2 3; do
  port=${number/1/}2379 peer=${number/1/}2380
  "$server" --name m$number --data-dir "$dir/m$number" --initial-cluster $initial \
    --listen-client-urls http://127.0.0.1:$port --advertise-client-urls http://127.0.0.1:$port \
    --listen-peer-urls http://127.0.0.1:$peer --initial-advertise-peer-urls http://127.0.0.1:$peer >"$dir/m$number.log" 2>&1 &
  members+=($!)
done
all=127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379
for _ in $(seq 100); do
  etcdctl --endpoints $all endpoint health >/dev/null 2>&1 && break
  sleep 0.1
done
# Members can be added once all have been connected for five seconds.
sleep 5.5
first=$(etcdctl member list | sed -n 's/^\([0-9a-f]*\), .*, m1, .*/\1/p')
etcdctl --endpoints $all move-leader "$first" >/dev/null 2>&1 || true # fails if m1 leads already
"$@"
