# Two members under test and one of etcd find each other: by SRV records, and then by a registry. They must agree on all ids.
# https://etcd.io/docs/v3.6/op-guide/clustering/#discovery
printf '10.0.1.10 infra0.example.test\n10.0.1.11 infra1.example.test\n10.0.1.12 infra2.example.test\n127.0.0.1 localhost\n' >hosts
echo 'nameserver 127.0.0.1' >resolv.conf
mount --bind hosts /etc/hosts
mount --bind resolv.conf /etc/resolv.conf
python3 "$(dirname "${BASH_SOURCE[0]}")/../../support/net/name_server.py" \
  _etcd-server-a._tcp.example.test=SRV:0:infra{0,1,2}.example.test:2380 \
  _etcd-client-a._tcp.example.test=SRV:0:infra{0,1,2}.example.test:2379 >names.log 2>&1 &
await grep listening names.log
members=()

# member BINARY NUMBER HOST FLAG...
member() {
  "$1" --name "infra$2" --listen-peer-urls "http://10.0.1.1$2:2380" --initial-advertise-peer-urls "http://$3:2380" \
    --listen-client-urls "http://10.0.1.1$2:2379" --advertise-client-urls "http://10.0.1.1$2:2379" "${@:4}" >"infra$2.log" 2>&1 &
  members+=($!)
}

# three FLAG...: starts the members, and waits until each has a write.
three() {
  member etcd 0 infra0.example.test "$@"
  member etcd 1 infra1.example.test "$@"
  member "$REFERENCE" 2 infra2.example.test "$@"
  await all_started 3 --endpoints 10.0.1.10:2379
  for host in 10 11 12; do await etcdctl --endpoints 10.0.1.$host:2379 put "key$host" value; done
}

kill_all() {
  kill -KILL "${members[@]}"
  wait "${members[@]}" 2>/dev/null || true
  members=()
}

three --discovery-srv example.test --discovery-srv-name a
etcd gateway start --discovery-srv example.test --discovery-srv-name a --insecure-discovery >gateway.log 2>&1 &
await etcdctl --endpoints 127.0.0.1:23790 get key12
kill_all
# With data, the records are not needed.
three --discovery-srv gone.test
kill_all
rm -r infra?.etcd
expect 'cannot find local etcd member' etcd --name stranger --discovery-srv example.test --discovery-srv-name a

etcd --name registry >registry.log 2>&1 &
await etcdctl endpoint health
registry=(--discovery-endpoints http://127.0.0.1:2379 --discovery-token new)
late=(--name late --listen-client-urls http://10.0.1.10:1 --advertise-client-urls http://10.0.1.10:1 --listen-peer-urls http://10.0.1.10:2)
expect 'size key not found' etcd "${late[@]}" "${registry[@]}"
etcdctl put /_etcd/registry/new/_config/size 3
three "${registry[@]}"
expect 'cluster is full' etcd "${late[@]}" "${registry[@]}"
etcdctl user add root:secret
etcdctl auth enable
expect 'authentication failed' etcd "${late[@]}" "${registry[@]}" --discovery-user root --discovery-password wrong
