# "Is there one command that restores all members?" etcd has none.
cluster
etcdctl --endpoints $all put foo bar
expect bar etcdctl --endpoints 10.0.1.10:2379 get foo # now this member has the key
etcdctl --endpoints 10.0.1.10:2379 snapshot save "a backup.db"
members=infra0=http://10.0.1.10:2380,infra1=http://10.0.1.11:2380,infra2=http://10.0.1.12:2380

# again COMMAND...: restores the cluster with this command.
again() {
  etcdctl --endpoints $all put foo later
  stop infra0 && stop infra1 && stop infra2
  rm -r infra*.etcd
  "$@"
  cluster
  prints bar etcdctl --endpoints 10.0.1.12:2379 get foo
}
etcdutl snapshot restore-cluster "a backup.db" --initial-cluster $members >commands
again bash -e commands
again etcdutl snapshot restore-cluster "a backup.db" --initial-cluster $members --output-dir . --bump-revision 1000 --mark-compacted
prints '"revision":1002' etcdctl --endpoints $all get foo -w json
