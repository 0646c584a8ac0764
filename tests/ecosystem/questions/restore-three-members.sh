# "How do I restore a snapshot to a cluster of three members?"
# https://etcd.io/docs/v3.6/op-guide/recovery/
cluster
etcdctl --endpoints $all put foo bar
expect bar etcdctl --endpoints 10.0.1.10:2379 get foo # now this member has the key
etcdctl --endpoints 10.0.1.10:2379 snapshot save snapshot.db
stop infra0 && stop infra1 && stop infra2
rm -r infra*.etcd
for member in 0 1 2; do
  etcdutl snapshot restore snapshot.db --name infra$member --data-dir infra$member.etcd \
    --initial-cluster infra0=http://10.0.1.10:2380,infra1=http://10.0.1.11:2380,infra2=http://10.0.1.12:2380 \
    --initial-cluster-token etcd-cluster-1 --initial-advertise-peer-urls http://10.0.1.1$member:2380
done
cluster
expect bar etcdctl --endpoints 10.0.1.12:2379 get foo
