# "How do I put a key with a TTL?"
# https://github.com/etcd-io/etcd/issues/7940, https://github.com/etcd-io/etcd/issues/6318
etcd &
await etcdctl endpoint health
lease=$(etcdctl lease grant 5 | cut -d' ' -f2)
etcdctl put --lease="$lease" foo bar
expect bar etcdctl get foo
expect 'attached keys([foo])' etcdctl lease timetolive "$lease" --keys
await sh -c '[ -z "$(etcdctl get foo)" ]'
expect 'requested lease not found' etcdctl put --lease="$lease" foo bar
