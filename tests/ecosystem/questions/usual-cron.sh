# The lines that people put into a crontab. They run as cron runs them: in sh, with a short environment and without a terminal.
# Only the directory of the backups is changed.
# https://etcd.io/docs/v3.6/op-guide/maintenance/, the examples of `etcdctl snapshot save --help`, and public runbooks
cron() {
  env -i PATH="$PATH" sh -ec "$1" </dev/null
}
mkdir backup
etcd --data-dir plain.etcd >plain.log 2>&1 &
plain=$!
await etcdctl put key0 1234

prints 'Snapshot saved at backup/etcd-2' cron 'ETCDCTL_API=3 etcdctl snapshot save backup/etcd-$(date +%Y%m%d).db'
prints ', 1, ' cron 'file=backup/etcd-$(date +%F).db; ETCDCTL_API=3 etcdctl snapshot save $file && etcdutl snapshot status $file'
prints 'Snapshot saved' cron 'etcdctl --endpoints=127.0.0.1:2379 --dial-timeout=20s snapshot save backup/backup_$(date +%Y%m%d_%H%M%S).db'
prints 'compacted revision ' cron "rev=\$(ETCDCTL_API=3 etcdctl --endpoints=:2379 endpoint status --write-out=\"json\" |
  grep -E -o '\"revision\":[0-9]*' | grep -E -o '[0-9].*'); ETCDCTL_API=3 etcdctl compact \$rev"
prints 'Finished defragmenting etcd member[127.0.0.1:2379]' cron 'ETCDCTL_API=3 etcdctl defrag'
prints 'Finished defragmenting etcd member[http://localhost:2379]' cron 'etcdctl --command-timeout=300s defrag --cluster'
cron 'ETCDCTL_API=3 etcdctl alarm disarm'

stop plain
kubeadm
prints 'Snapshot saved' cron 'ETCDCTL_API=3 etcdctl snapshot save backup/etcd-$(date +%Y%m%d-%H%M).db --endpoints=https://127.0.0.1:2379 \
  --cacert=/etc/kubernetes/pki/etcd/ca.crt --cert=/etc/kubernetes/pki/etcd/server.crt --key=/etc/kubernetes/pki/etcd/server.key'
[ "$(ls backup | wc -l)" = 4 ]
