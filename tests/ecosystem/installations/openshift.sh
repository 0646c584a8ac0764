# The command line and the variables with which OpenShift's operator starts a member. It adds several learners at once.
# https://github.com/openshift/cluster-etcd-operator/blob/main/bindata/etcd/pod.gotpl.yaml
certificate serving
certificate peer
export ETCDCTL_CACERT=ca.crt ETCDCTL_CERT=peer.crt ETCDCTL_KEY=peer.key
ETCD_NAME=infra0 ETCD_DATA_DIR=data ETCD_INITIAL_CLUSTER=infra0=https://10.0.1.10:2380 ETCD_QUOTA_BACKEND_BYTES=8589934592 \
  ETCD_CIPHER_SUITES=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256 ETCD_TLS_MIN_VERSION=TLS1.2 \
  ETCD_ELECTION_TIMEOUT=1000 ETCD_HEARTBEAT_INTERVAL=100 ETCD_ENABLE_PPROF=true ETCD_SOCKET_REUSE_ADDRESS=true ETCD_MAX_LEARNERS=2 \
  ETCD_EXPERIMENTAL_WARNING_APPLY_DURATION=200ms ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s \
  ETCD_EXPERIMENTAL_STOP_GRPC_SERVICE_ON_DEFRAG=true ETCD_IMAGE=etcd.test/etcd ETCD_STATIC_POD_VERSION=7 \
  etcd --logger=zap --log-level=info --experimental-initial-corrupt-check=true --snapshot-count=10000 --metrics=extensive \
  --cert-file=serving.crt --key-file=serving.key --trusted-ca-file=ca.crt --client-cert-auth=true \
  --peer-cert-file=peer.crt --peer-key-file=peer.key --peer-trusted-ca-file=ca.crt --peer-client-cert-auth=true \
  --initial-advertise-peer-urls=https://10.0.1.10:2380 --advertise-client-urls=https://10.0.1.10:2379 \
  --listen-client-urls=https://0.0.0.0:2379,unixs://10.0.1.10:0 --listen-peer-urls=https://0.0.0.0:2380 \
  --listen-metrics-urls=https://0.0.0.0:9978 >infra0.log 2>&1 &
export ETCDCTL_ENDPOINTS=https://10.0.1.10:2379
await etcdctl put key value
ETCDCTL_ENDPOINTS=unixs://10.0.1.10:0 prints value etcdctl get key
for host in 11 12; do
  prints 'added as learner' etcdctl member add "infra$host" --learner --peer-urls "https://10.0.1.$host:2380"
done
expect 'too many learner members' etcdctl member add third --learner --peer-urls https://10.0.1.13:2380
