# "etcdserver: request is too large. How do I store 8 MB?"
# https://github.com/etcd-io/etcd/issues/10705, https://github.com/etcd-io/etcd/issues/9925
etcd &
await etcdctl endpoint health
head -c 2000000 /dev/zero | tr '\0' x >value
expect 'request is too large' sh -c 'etcdctl put key <value'
kill $! && wait $! || true
etcd --max-request-bytes 33554432 &
await etcdctl endpoint health
head -c 1900000 /dev/zero | tr '\0' x >value # etcdctl itself sends up to 2 MiB
expect OK sh -c 'etcdctl put key <value'
