# "Two of three members are lost for good. Is a snapshot the only way to recover?"
# https://github.com/etcd-io/etcd/issues/13765, https://github.com/cozystack/etcd-operator/issues/202
cluster
etcdctl --endpoints $all put foo bar
expect bar etcdctl --endpoints 10.0.1.10:2379 get foo # now this member has the key
kill -9 $infra1 $infra2
rm -r infra1.etcd infra2.etcd
sleep 1
stop infra0
start 10 --force-new-cluster
await etcdctl --endpoints 10.0.1.10:2379 endpoint health
expect bar etcdctl --endpoints 10.0.1.10:2379 get foo
[ "$(etcdctl --endpoints 10.0.1.10:2379 member list | wc -l)" = 1 ]
stop infra0
start 10
await etcdctl --endpoints 10.0.1.10:2379 endpoint health
await etcdctl --endpoints 10.0.1.10:2379 member add infra1 --peer-urls=http://10.0.1.11:2380
start 11 --initial-cluster-state existing --initial-cluster infra0=http://10.0.1.10:2380,infra1=http://10.0.1.11:2380
await etcdctl --endpoints 10.0.1.11:2379 endpoint health
expect bar etcdctl --endpoints 10.0.1.11:2379 get foo
