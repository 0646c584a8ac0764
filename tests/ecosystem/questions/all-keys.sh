# "How do I list all keys?"
# https://github.com/etcd-io/etcd/issues/11792, https://github.com/etcd-io/etcd/issues/11352
etcd &
await etcdctl endpoint health
for key in a /b '~c'; do etcdctl put "$key" value; done
[ "$(etcdctl get '' --prefix --keys-only | grep -c .)" = 3 ]
[ "$(etcdctl get '' --from-key --keys-only | grep -c .)" = 3 ]
expect '"Count" : 3' etcdctl get '' --prefix --count-only --write-out=fields
