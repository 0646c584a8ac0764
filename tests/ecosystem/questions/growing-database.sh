# "The database grows although I keep only a few keys."
# https://github.com/etcd-io/etcd/issues/11352, https://github.com/etcd-io/etcd/issues/8036
etcd --auto-compaction-mode=revision --auto-compaction-retention=10 &
await etcdctl endpoint health
for number in $(seq 30); do etcdctl put key "$number" >/dev/null; done
[ "$(etcdctl get key --rev=3 --print-value-only)" = 2 ]
kill $! && wait $! || true
# With a time instead of a number of revisions, as most answers have it.
etcd --auto-compaction-retention=1s &
await etcdctl endpoint health
await sh -c 'etcdctl get key --rev=3 2>&1 | grep "required revision has been compacted"'
[ "$(etcdctl get key --print-value-only)" = 30 ]
