# "A machine got another IP address. How do I tell the cluster?"
# https://github.com/siderolabs/talos/issues/6080, https://github.com/etcd-io/etcd/pull/3913
cluster
ip address add 10.0.1.21/32 dev lo
id=$(etcdctl --endpoints 10.0.1.10:2379,10.0.1.12:2379 member list | grep infra1 | cut -d, -f1)
etcdctl --endpoints 10.0.1.10:2379,10.0.1.12:2379 member update "$id" --peer-urls=http://10.0.1.21:2380
stop infra1
etcd --name infra1 --data-dir infra1.etcd --listen-peer-urls http://10.0.1.21:2380 \
  --initial-advertise-peer-urls http://10.0.1.21:2380 --listen-client-urls http://10.0.1.21:2379 \
  --advertise-client-urls http://10.0.1.21:2379 --initial-cluster-token etcd-cluster-1 \
  --initial-cluster infra0=http://10.0.1.10:2380,infra1=http://10.0.1.21:2380,infra2=http://10.0.1.12:2380 >infra1.log 2>&1 &
await etcdctl --endpoints 10.0.1.21:2379 endpoint health
expect http://10.0.1.21:2380,http://10.0.1.21:2379 sh -c 'etcdctl --endpoints 10.0.1.10:2379,10.0.1.12:2379 member list | tr -d " "'
