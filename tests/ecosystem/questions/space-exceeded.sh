# "Every write fails: etcdserver: mvcc: database space exceeded."
# https://www.dbi-services.com/blog/how-to-fix-the-etcd-error-etcdserver-mvcc-database-space-exceeded-in-a-patroni-cluster/
etcd --quota-backend-bytes=$((16 * 1024 * 1024)) &
await etcdctl endpoint health
while head -c 200000 /dev/zero | tr '\0' x | etcdctl put key >/dev/null 2>&1; do :; done
expect 'database space exceeded' etcdctl put foo bar
expect NOSPACE etcdctl alarm list
rev=$(etcdctl endpoint status --write-out=json | grep -E -o '"revision":[0-9]*' | grep -E -o '[0-9].*')
etcdctl compact "$rev"
etcdctl defrag
etcdctl alarm disarm
expect OK etcdctl put foo bar
