# A member in a container listens on all addresses, and names none of its own. It advertises that of the default route.
ip link add cable type veth peer name socket
ip address add 10.0.2.7/24 dev cable
ip link set cable up
ip link set socket up
ip route add default via 10.0.2.1
etcd --name infra0 --listen-peer-urls http://0.0.0.0:12380 \
  --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://localhost:2379 >infra0.log 2>&1 &
await all_started 1
prints 'http://10.0.2.7:12380, http://10.0.2.7:2379' etcdctl member list
