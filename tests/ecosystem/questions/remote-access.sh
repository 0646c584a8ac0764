# "etcd runs, but I cannot reach it from another host."
# https://github.com/etcd-io/etcd/issues/2694
etcd --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://10.0.1.10:2379 &
await etcdctl --endpoints 10.0.1.10:2379 endpoint health
expect http://10.0.1.10:2379 etcdctl --endpoints 10.0.1.10:2379 member list
expect OK etcdctl put foo bar
