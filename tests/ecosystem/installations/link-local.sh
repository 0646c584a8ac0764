# Members on a network that has only link-local addresses of IPv6. Their URLs name the interface as a zone (RFC 6874).
ip link add cable type veth peer name socket
for number in 0 1 2; do ip address add fe80::1$number/64 dev cable nodad; done
ip link set cable up
ip link set socket up
members=()

# url SCHEME NUMBER PORT: the port ends with the number, because etcd cannot listen on an address with a zone.
url() { echo "$1://[fe80::1$2%25cable]:$3$2"; }

# member BINARY SCHEME NUMBER FLAG...
member() {
  "$1" --name "infra$3" --data-dir "$(mktemp -d -p .)" \
    --listen-peer-urls "$2://[::]:238$3" --initial-advertise-peer-urls "$(url "$2" "$3" 238)" \
    --listen-client-urls "$2://[::]:237$3" --advertise-client-urls "$(url "$2" "$3" 237)" "${@:4}" >"infra$3.log" 2>&1 &
  members+=($!)
}

kill_all() {
  kill -KILL "${members[@]}"
  wait "${members[@]}" 2>/dev/null || true
  members=()
}

# Two members under test and one of etcd find each other through a registry, and must agree on all ids.
etcd --name registry --listen-client-urls 'http://[::]:2390' --advertise-client-urls "$(url http 0 239)" \
  --listen-peer-urls http://127.0.0.1:2400 >registry.log 2>&1 &
await etcdctl --endpoints "$(url http 0 239)" put /_etcd/registry/new/_config/size 3
registry=(--discovery-endpoints "$(url http 0 239)" --discovery-token new)
member etcd http 0 "${registry[@]}"
member etcd http 1 "${registry[@]}"
member "$REFERENCE" http 2 "${registry[@]}"
await all_started 3 --endpoints "$(url http 0 237)"
await etcdctl --endpoints "$(url http 1 237)" endpoint health --cluster
prints "$(url http 1 238), $(url http 1 237)" etcdctl --endpoints '[fe80::11%cable]:2371' member list
prints OK "$(dirname "$REFERENCE")/etcdctl" --endpoints "$(url http 0 237)" put key value
etcd gateway start --endpoints "$(url http 1 237)" >gateway.log 2>&1 &
await etcdctl --endpoints 127.0.0.1:23790 get key
kill_all

# A certificate has the address without its zone. Only detcd can listen on such an address.
[ ! "$(type -P etcd)" -ef "$REFERENCE" ] || return 0
certificate own IP:fe80::10,IP:fe80::11,IP:fe80::12
for number in 0 1; do
  member etcd https $number --initial-cluster "infra0=$(url https 0 238),infra1=$(url https 1 238)" \
    --listen-peer-urls "$(url https $number 238)" --listen-client-urls "$(url https $number 237)" \
    --cert-file own.crt --key-file own.key \
    --peer-cert-file own.crt --peer-key-file own.key --peer-trusted-ca-file ca.crt
done
await etcdctl --cacert ca.crt --endpoints "$(url https 1 237)" put key value
expect 'no interface "missing"' etcdctl --endpoints 'http://[fe80::10%25missing]:2370' get key
