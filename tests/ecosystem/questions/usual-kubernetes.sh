# The lines with which people look after the etcd of Kubernetes. Only the names of backups and of new directories are changed.
# https://kubernetes.io/docs/tasks/administer-cluster/configure-upgrade-etcd/ and the answers to the exercises of its certification
kubeadm
tls='--cacert=/etc/kubernetes/pki/etcd/ca.crt --cert=/etc/kubernetes/pki/etcd/server.crt --key=/etc/kubernetes/pki/etcd/server.key'
etcdctl $tls put /registry/secrets/default/secret1 mydata

prints ', started, master, https://127.0.0.1:2380, https://10.0.1.10:2379, false' \
  env ETCDCTL_API=3 etcdctl --endpoints 10.0.1.10:2379 $tls member list
prints 'https://127.0.0.1:2379 is healthy' env ETCDCTL_API=3 etcdctl $tls --endpoints https://127.0.0.1:2379 endpoint health
prints '| https://10.0.1.10:2379 |' etcdctl endpoint status $tls --endpoints=https://10.0.1.10:2379 --write-out=table
prints /registry/secrets/default/secret1 etcdctl $tls get / --prefix --keys-only
prints mydata env ETCDCTL_API=3 etcdctl $tls get /registry/secrets/default/secret1
prints 'API version: 3.6' env ETCDCTL_API=3 etcdctl version
prints 'Snapshot saved at snapshotdb' env ETCDCTL_API=3 etcdctl --endpoints=https://127.0.0.1:2379 $tls snapshot save snapshotdb
prints 'Snapshot saved at snapshot-pre-boot.db' \
  env ETCDCTL_API=3 etcdctl '--endpoints=https://[127.0.0.1]:2379' $tls snapshot save snapshot-pre-boot.db
prints '| TOTAL KEYS |' env ETCDCTL_API=3 etcdctl --write-out=table snapshot status snapshotdb
prints '| TOTAL KEYS |' etcdutl --write-out=table snapshot status snapshotdb
etcdutl --data-dir by-etcdutl snapshot restore snapshotdb
ETCDCTL_API=3 etcdctl '--endpoints=https://[127.0.0.1]:2379' --name=master $tls --data-dir etcd-from-backup \
  --initial-cluster=master=https://127.0.0.1:2380 --initial-cluster-token etcd-cluster-1 \
  --initial-advertise-peer-urls=https://127.0.0.1:2380 snapshot restore snapshot-pre-boot.db
for restored in by-etcdutl etcd-from-backup; do
  stop master
  start_master $restored
  prints mydata etcdctl $tls get /registry/secrets/default/secret1
done

export ETCDCTL_CACERT=/etc/kubernetes/pki/etcd/ca.crt ETCDCTL_CERT=/etc/kubernetes/pki/etcd/server.crt ETCDCTL_KEY=/etc/kubernetes/pki/etcd/server.key
prints 'ETCD_INITIAL_CLUSTER_STATE="existing"' etcdctl member add member4 --peer-urls=https://10.0.1.11:2380 --learner
prints ' removed from cluster ' etcdctl member remove "$(etcdctl member list | grep unstarted | cut -d, -f1)"
