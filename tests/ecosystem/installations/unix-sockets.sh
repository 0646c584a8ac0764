# Members whose peers are Unix sockets, as in etcd's own tests: without TLS beside a member of etcd, and with TLS.
# etcd 3.6.16 calls `unixs://` peers with TLS but listens without, so it cannot take part in that.
certificate peer
for scheme in unix unixs; do
  [ $scheme = unix ] || [ ! "$(type -P etcd)" -ef "$REFERENCE" ] || continue
  members=()
  secured=(--peer-cert-file peer.crt --peer-key-file peer.key --peer-trusted-ca-file ca.crt --peer-skip-client-san-verification)
  [ $scheme = unixs ] || secured=()
  for number in 0 1 2; do
    binary=etcd
    [ $scheme$number != unix2 ] || binary=$REFERENCE
    "$binary" --name infra$number --data-dir $scheme$number "${secured[@]}" \
      --listen-peer-urls $scheme://localhost:$number --initial-advertise-peer-urls $scheme://localhost:$number \
      --listen-client-urls http://10.0.1.1$number:2379 --advertise-client-urls http://10.0.1.1$number:2379 \
      --initial-cluster infra0=$scheme://localhost:0,infra1=$scheme://localhost:1,infra2=$scheme://localhost:2 >infra$number.log 2>&1 &
    members+=($!)
  done
  await all_started 3 --endpoints 10.0.1.10:2379
  for host in 10 11 12; do await etcdctl --endpoints 10.0.1.$host:2379 put key value; done
  kill -KILL "${members[@]}"
  wait "${members[@]}" 2>/dev/null || true
done
