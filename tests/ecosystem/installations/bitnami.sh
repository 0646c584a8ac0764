# What the start script of Bitnami's image does on Kubernetes: it reads the member's log, and decides whether to wipe the member.
# https://github.com/bitnami/containers/blob/main/bitnami/etcd/3.6/debian-12/rootfs/opt/bitnami/scripts/libetcd.sh
others=10.0.1.10:2379,10.0.1.11:2379
root=(--user root:secret --endpoints "$others")

# pod NUMBER [VARIABLE=VALUE...]: starts a member, with all settings in variables. Their list of members ends with a comma.
pod() {
  local host=10.0.1.1$1
  : >"infra$1.log" # here, because the caller may read it before the member runs
  env ETCD_NAME="infra$1" ETCD_DATA_DIR="infra$1.etcd" ETCD_LOG_LEVEL=info ETCD_AUTO_TLS=false ETCD_CLIENT_CERT_AUTH=false \
    ETCD_LISTEN_CLIENT_URLS="http://$host:2379" ETCD_ADVERTISE_CLIENT_URLS="http://$host:2379,http://etcd.test:2379" \
    ETCD_LISTEN_PEER_URLS="http://$host:2380" ETCD_INITIAL_ADVERTISE_PEER_URLS="http://$host:2380" \
    ETCD_INITIAL_CLUSTER=infra0=http://10.0.1.10:2380,infra1=http://10.0.1.11:2380,infra2=http://10.0.1.12:2380, \
    ETCD_INITIAL_CLUSTER_TOKEN=etcd-cluster-k8s ETCD_AUTH_TOKEN=simple ETCD_CERT_FILE= ETCD_ON_K8S=yes ETCD_ROOT_PASSWORD=secret \
    ETCD_DISASTER_RECOVERY=no "${@:2}" etcd >>"infra$1.log" 2>&1 &
  last=$!
}

stop_last() {
  kill "$last" 2>/dev/null || true # it may have ended
  wait "$last" || true
}

id_of_last() {
  etcdctl "${root[@]}" member list | grep --word-regexp http://10.0.1.12:2380 | cut --delimiter , --fields 1
}

# probe: starts the last member until its log shows whether it is still one of the cluster, and prints that.
probe() {
  local gone='the member has been permanently removed from the cluster|ignored streaming request; ID mismatch'
  local foreign='"error":"cluster ID mismatch"'
  pod 2
  await grep --extended-regexp "established TCP streaming connection with remote peer|$gone|$foreign" infra2.log
  stop_last
  if grep --quiet --extended-regexp "$gone|$foreign" infra2.log; then echo stranger; else echo member; fi
}

# replace: wipes the last member, and adds it anew.
replace() {
  local id joining
  rm -rf infra2.etcd
  id=$(id_of_last)
  [ -z "$id" ] || await etcdctl "${root[@]}" member remove "$id"
  await sh -c "etcdctl ${root[*]} member add infra2 --peer-urls=http://10.0.1.12:2380 >added"
  mapfile -t joining < <(grep ^ETCD_ added | tr --delete '"')
  pod 2 "${joining[@]}"
  await etcdctl --user root:secret --endpoints 10.0.1.12:2379 endpoint health
}

# The first start. The first pod turns authentication on.
if etcdctl --endpoints $others --command-timeout 100ms --dial-timeout 100ms endpoint status --cluster 2>/dev/null; then exit 1; fi
pod 0 && pod 1 && pod 2
await all_started 3 --endpoints $others
expect 'Authentication Status: false' etcdctl --endpoints $others auth status
etcdctl --endpoints $others user add root --interactive=false <<<secret
etcdctl --endpoints $others user grant-role root root
etcdctl --endpoints $others auth enable
await etcdctl "${root[@]}" put kept yes

# A restart.
stop_last
prints member probe
pod 2 ETCD_INITIAL_CLUSTER_STATE=existing
await etcdctl --user root:secret --endpoints 10.0.1.12:2379 endpoint health

# The pod was removed from the cluster while it was down.
stop_last
await etcdctl "${root[@]}" member remove "$(id_of_last)"
prints stranger probe
replace

# Its volume is of another cluster.
stop_last
rm -r infra2.etcd
etcdctl --user root:secret --endpoints 10.0.1.10:2379 snapshot save backup.db
etcdutl snapshot restore backup.db --name infra2 --data-dir infra2.etcd --initial-cluster-token other \
  --initial-cluster infra0=http://10.0.1.10:2380,infra1=http://10.0.1.11:2380,infra2=http://10.0.1.12:2380, \
  --initial-advertise-peer-urls http://10.0.1.12:2380
prints stranger probe
replace
prints yes etcdctl --user root:secret --endpoints 10.0.1.12:2379 get kept
