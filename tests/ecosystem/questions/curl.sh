# "How do I read and write keys of version 3 with curl?"
# https://github.com/etcd-io/etcd/issues/7484, https://github.com/etcd-io/etcd/issues/8189, https://github.com/etcd-io/etcd/issues/11792
etcd &
await etcdctl endpoint health
expect '"revision":"2"' curl -sL http://localhost:2379/v3/kv/put -X POST -d '{"key": "Zm9v", "value": "YmFy"}'
expect bar etcdctl get foo
expect '"value":"YmFy"' curl -sL http://localhost:2379/v3/kv/range -X POST -d '{"key": "Zm9v"}'
expect '"key":"Zm9v"' curl -sL http://localhost:2379/v3/kv/range -X POST -d '{"key": "AA==", "range_end": "AA=="}'
