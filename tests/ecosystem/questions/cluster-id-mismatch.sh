# "I installed the cluster anew, and one member logs: request ignored (cluster ID mismatch)."
# https://github.com/etcd-io/etcd/issues/11562, https://github.com/etcd-io/etcd/issues/13462
cluster
stop infra0 && stop infra1 && stop infra2
rm -r infra0.etcd infra1.etcd # but infra2.etcd was forgotten
start 10 --initial-cluster-token etcd-cluster-2
start 11 --initial-cluster-token etcd-cluster-2
await etcdctl --endpoints 10.0.1.10:2379,10.0.1.11:2379 endpoint health
start 12 --initial-cluster-token etcd-cluster-2
sleep 2
expect unhealthy etcdctl --endpoints 10.0.1.12:2379 --command-timeout 1s endpoint health
kill $infra2 2>/dev/null || true
wait $infra2 || true
rm -r infra2.etcd
start 12 --initial-cluster-token etcd-cluster-2
await etcdctl --endpoints $all endpoint health
