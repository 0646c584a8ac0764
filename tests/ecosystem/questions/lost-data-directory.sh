# "A member lost its data directory. Now it does not start: member ... has already been bootstrapped."
# https://github.com/etcd-io/etcd/issues/2780, https://github.com/etcd-io/etcd/issues/11410
cluster
etcdctl --endpoints $all put foo bar
stop infra1
rm -r infra1.etcd
start 11 --initial-cluster-state new
wait $infra1 && exit 1 # it must not start
id=$(etcdctl --endpoints 10.0.1.10:2379 member list | grep infra1 | cut -d, -f1)
await etcdctl --endpoints 10.0.1.10:2379 member remove "$id"
await etcdctl --endpoints 10.0.1.10:2379 member add infra1 --peer-urls=http://10.0.1.11:2380
rm -rf infra1.etcd
start 11 --initial-cluster-state existing
await etcdctl --endpoints 10.0.1.11:2379 endpoint health
expect bar etcdctl --endpoints 10.0.1.11:2379 get foo
